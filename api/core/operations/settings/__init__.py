"""Typed bucket settings: the name under which each is stored, and the type of its value."""
