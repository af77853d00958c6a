"""Single nodes in memory, with their clients, disks and plugins."""
