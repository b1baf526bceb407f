"""Every `trilith` command. `main.py` has the table of them."""
