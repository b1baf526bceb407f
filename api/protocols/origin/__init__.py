"""The cluster's side of the edge protocol: it registers edges, authorizes their requests, and sends them blocks."""
