"""Commands for access control: users, keys, policies, and share links for people without an access key."""
