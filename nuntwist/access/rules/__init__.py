"""The rules of a database, which decide what visitors may read and write."""
