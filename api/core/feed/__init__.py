"""Readers of change feeds: the wait for changes, and the follower that hands them to the handler of a subscription."""
