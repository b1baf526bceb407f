"""Which peers count: the register of public keys, its copy on each host, and the check of each connection."""
