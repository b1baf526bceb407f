"""The cluster's side of the edge protocol: it registers edges, decides their requests, and sends them blocks."""
