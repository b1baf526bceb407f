"""The file of `trilith apply` and `trilith export`: buckets, users, keys, groups, roles, policies and targets."""
