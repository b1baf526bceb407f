"""The client's side of a declaration: it reads and writes the TOML file, and sends the file to the operator port."""
