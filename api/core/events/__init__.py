"""Notifications: turns the changes of buckets into events, and sends those to webhooks and brokers."""
