"""The `trilith` command. Each command parses options, calls a function, and prints. `commands.py` lists them."""
