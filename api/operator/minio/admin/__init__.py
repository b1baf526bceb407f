"""The part of the admin API of MinIO (`mc admin`) for users, groups, policies, access keys, quotas and the status."""
