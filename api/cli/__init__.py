"""The `trilith` command. Each subcommand parses its options, calls a function and prints the result. `commands.py`
lists all subcommands."""
