"""`trilith apply` and `trilith export`, and the TOML file that they read and write."""
