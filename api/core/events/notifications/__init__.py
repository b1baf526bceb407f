"""Notifications: the rules of buckets, the operations on rules and targets, and the delivery of events."""
