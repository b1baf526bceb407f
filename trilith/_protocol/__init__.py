"""What the server and the client must agree on: JSON types, signatures, headers and limits."""
