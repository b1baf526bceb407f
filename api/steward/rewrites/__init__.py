"""Rewrites the content of existing object versions, to encrypt it or to store it under another scheme."""
