"""Membership operations: adding, replacing and removing a member, and transferring leadership."""
