"""Handlers for objects and multipart uploads."""
