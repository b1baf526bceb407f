"""The actions of IAM: users, access keys, groups, roles and policies."""
