"""Stores the content of existing versions anew: encrypted, or under another scheme."""
