"""The command on macOS and Windows."""
