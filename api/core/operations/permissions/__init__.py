"""Changes the access settings of buckets and objects: policies, ACLs, ownership, public access block."""
