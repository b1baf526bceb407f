"""The cache of an edge: which chunks stay on its disk, how they are filled, and how responses are made of them."""
