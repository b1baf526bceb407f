"""Access control as the metadata stores it."""
