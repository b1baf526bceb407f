"""The settings that MinIO's variables stand for."""

from collections.abc import Callable
from typing import Any

from api.minio_config.variables import Variables
from cluster.config import S3Config


def given_settings(variables: Variables) -> dict[str, Any]:
    """The values of the settings that variables stand for, by their keys."""
    return {key: value for subject in _SUBJECTS for key, value in subject(variables).items() if value}


def _s3(variables: Variables) -> dict[str, Any]:
    domains = variables.items("DOMAIN")
    return {
        "s3.like_minio": True,
        "s3.region": variables.text("SITE_REGION", "REGION", "REGION_NAME"),
        "s3.domains": domains and [*dict.fromkeys([*domains, *S3Config().domains])],
        "s3.cors_origins": variables.items("API_CORS_ALLOW_ORIGIN"),
        "s3.public_url": variables.text("SERVER_URL"),
        "s3.console_url": variables.text("BROWSER_REDIRECT_URL"),
        "s3.console_redirect": False in (variables.switch("BROWSER"), variables.switch("BROWSER_REDIRECT")) and "off",
        "s3.new_bucket_encryption": variables.switch("KMS_AUTO_ENCRYPTION") and "default",
        "compress": variables.switch("COMPRESSION_ENABLE", "COMPRESS"),
    }


def _ldap(variables: Variables) -> dict[str, Any]:
    if variables.switch("IDENTITY_LDAP_ENABLE") is False or not (host := variables.text("IDENTITY_LDAP_SERVER_ADDR")):
        return {}
    starts_tls = variables.switch("IDENTITY_LDAP_SERVER_STARTTLS") or host.endswith(":389")
    return {
        "ldap.urls": [f"{'ldap' if starts_tls else 'ldaps'}://{host}"],
        "ldap.bind_dn": variables.text("IDENTITY_LDAP_LOOKUP_BIND_DN"),
        "ldap.bind_password": variables.secret("IDENTITY_LDAP_LOOKUP_BIND_PASSWORD"),
        "ldap.user_bases": variables.items("IDENTITY_LDAP_USER_DN_SEARCH_BASE_DN", ";"),
        "ldap.user_filter": variables.text("IDENTITY_LDAP_USER_DN_SEARCH_FILTER"),
        "ldap.group_bases": variables.items("IDENTITY_LDAP_GROUP_SEARCH_BASE_DN", ";"),
        "ldap.group_filter": variables.text("IDENTITY_LDAP_GROUP_SEARCH_FILTER"),
    }


_SUBJECTS: tuple[Callable[[Variables], dict[str, Any]], ...] = (
    _s3,
    _ldap,
)
"""Each returns values in the types of JSON. An empty or false value leaves its setting at the default."""
