"""Commands for monitoring a cluster: logs, traces, bug reports, alerts, and the configuration for Prometheus and
Grafana."""
