"""Shell completion and the manual page."""
