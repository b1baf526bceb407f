"""Sign-in by LDAP and Active Directory."""
