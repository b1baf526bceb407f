"""Alerts: a webhook is notified when a problem in the status begins, and when it ends."""
