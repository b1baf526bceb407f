"""The loop of background work."""
