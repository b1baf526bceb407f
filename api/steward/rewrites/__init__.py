"""Stores the content of existing versions again: encrypted, or under another scheme."""
