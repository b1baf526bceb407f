"""`trilith edge`: commands that manage edge caches at the origin cluster, and the command that runs an edge."""
