"""Django's SQLite backend with a connection pool. Django requires the module name ``base``."""
