"""Declaration files for `trilith apply` and `trilith export`: buckets, users, keys, groups, roles, policies,
targets."""
