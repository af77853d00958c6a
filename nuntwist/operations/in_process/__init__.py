"""The operations of plugins, and of the program that embeds a node."""
