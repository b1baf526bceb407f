"""Commands on users, access keys, groups, roles and policies."""
