"""What the command gives to a shell and its user: completion and the manual page."""
