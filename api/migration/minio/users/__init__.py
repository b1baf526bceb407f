"""Imports the users, groups, policies and access keys of MinIO, from its export or from its drives."""
