"""Determines the permissions of external users, who sign in by LDAP or OpenID Connect (`api.core.access.external`)."""
