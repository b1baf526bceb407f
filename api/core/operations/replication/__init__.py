"""The API's view of bucket replication: the rules, the lag, and the replication status of a version."""
