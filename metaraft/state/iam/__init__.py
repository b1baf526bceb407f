"""Applies the IAM commands on users, access keys, groups, roles and policies."""
