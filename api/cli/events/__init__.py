"""Commands that manage bucket notifications and their targets (webhooks, brokers and other stores)."""
