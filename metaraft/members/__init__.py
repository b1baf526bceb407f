"""Changes of the members: adding, replacing and removing one, and moving the leadership."""
