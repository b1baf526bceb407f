"""Terraform and Ansible create, read back and destroy buckets, users and roles."""
