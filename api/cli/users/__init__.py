"""Commands for access control: users, keys, policies, and links for those who have no key."""
