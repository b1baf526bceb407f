"""The client side of declarations: reads and writes the TOML file, and sends it to the operator port."""
