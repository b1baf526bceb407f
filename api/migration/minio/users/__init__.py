"""Imports MinIO's users, groups, policies and access keys, either from its IAM export or from its drives."""
