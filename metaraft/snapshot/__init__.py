"""The database that the leader sends to a lagging member."""
