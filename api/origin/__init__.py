"""What a cluster does for edges: their protocol and registry, and the references, tickets and blocks that they get."""
