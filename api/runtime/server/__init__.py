"""The HTTP server: sockets, connections, parsing, limits, request log."""
