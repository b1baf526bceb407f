"""What the host of a standby does: it prepares the folders, finishes a promotion, and runs a drill."""
