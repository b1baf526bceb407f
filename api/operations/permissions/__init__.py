"""Changes of what buckets and objects say about access: policies, ACLs, ownership, public access block."""
