"""Decides who a caller is and what it may do: access keys, sessions, policies and ACLs. All APIs use it."""
