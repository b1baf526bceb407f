"""The permissions of the users of the LDAP directory and of issuers (`api.core.access.external`)."""
