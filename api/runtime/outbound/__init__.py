"""The HTTP client and the TLS settings with which the cluster calls outside services, such as webhooks and Vault."""
