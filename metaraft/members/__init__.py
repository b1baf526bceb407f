"""Changes of the members: replacing one, and moving the leadership."""
