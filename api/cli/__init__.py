"""Every `trilith` command. `commands.py` has the table of them."""
