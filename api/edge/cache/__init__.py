"""The chunk cache of an edge: which chunks stay on disk, how they are fetched, and how responses are built from
them."""
