"""Alerts: the begin and the end of each problem in the status go to a webhook."""
