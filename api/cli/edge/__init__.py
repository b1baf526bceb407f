"""`trilith edge`: the commands of the origin for its edges, and the process of an edge."""
