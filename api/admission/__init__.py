"""Decides when a request may go on: fair shares of the places and of the event loop, and rate limits."""
