"""Commands for targets and notifications."""
