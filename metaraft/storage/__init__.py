"""A member's database, with the loop that applies log entries to it and its integrity checks."""
