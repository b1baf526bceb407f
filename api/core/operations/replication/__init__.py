"""The replication of buckets as the API sees it: the rules, the lag, and the status of a version."""
