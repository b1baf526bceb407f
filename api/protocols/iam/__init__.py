"""Serves the APIs of AWS IAM and STS: users, roles and policies, and sign-in by LDAP and OpenID Connect."""
