"""Database snapshots: copying a member's database, and sending it to a member that lags too far for the log."""
