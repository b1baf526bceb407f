"""Which peers count: the registry of public keys, its copy on each host, and the check of each connection."""
