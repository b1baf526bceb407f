"""Translates MinIO's variables into Trilith settings.

The sign-in settings come from `MINIO_IDENTITY_LDAP_*` and `MINIO_IDENTITY_OPENID_*[_ID]`.
"""

import re
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from api.operator.minio.config.variables import Variables
from cluster.config import AUDIT_TOKEN_USER, DOMAIN, S3Config
from cluster.errors import Refused
from cluster.text import parse_seconds

PROTECTING = ("audit.webhook", "s3.new_bucket_encryption", "timings.console_session_s")
"""The security settings that must take effect if a variable sets them. Otherwise the server must not start."""

_HOST = re.compile(r"\A(?:https?://)?(?:\*\.)?([^:/]*[^:/.]).*")

_LDAP, _OPENID = "IDENTITY_LDAP_", "IDENTITY_OPENID_"


def given_settings(variables: Variables) -> dict[str, Any]:
    """Translate MinIO's variables, and return the resulting setting values by setting name."""
    return {key: value for subject in _SUBJECTS for key, value in subject(variables).items() if value}


def _s3(variables: Variables) -> dict[str, Any]:
    hosts = (_HOST.sub(r"\1", one.lower()) for one in variables.items("DOMAIN"))
    domains = [host for host in hosts if DOMAIN.fullmatch(host)]  # other entries could never match a request's host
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


def _audit(variables: Variables) -> dict[str, Any]:
    """Translate MinIO's audit webhook variables into the `audit` settings.

    As in MinIO, reads are logged too, and the token is the entire value of the Authorization header.
    """
    name = "AUDIT_WEBHOOK"
    endings = [one for one in variables.endings(f"{name}_ENABLE") if variables.switch(f"{name}_ENABLE{one}")]
    if not endings or not (url := variables.text(*(f"{name}_ENDPOINT{one}" for one in endings))):
        return {}
    if len(endings) > 1 or variables.text(f"{name}_CLIENT_CERT{endings[0]}", f"{name}_PROXY{endings[0]}"):
        reason = "Trilith supports only one audit webhook, without a client certificate or its own proxy"
        raise Refused("BadConfig", f"MINIO_{name}_ENABLE{endings[-1]} cannot be honored: {reason}")
    if token := variables.text(f"{name}_AUTH_TOKEN{endings[0]}"):
        url = re.sub(r"://([^/]*@)?", f"://{AUDIT_TOKEN_USER}:{quote(token, safe='')}@", url, count=1)
    return {"audit.enabled": True, "audit.webhook": url, "audit.reads": True}


def _console(variables: Variables) -> dict[str, Any]:
    text = variables.text("BROWSER_SESSION_DURATION")
    spans = [parse_seconds(span) or 0 for span in re.split(r"(?<=[a-z])(?=[0-9])", text)]
    if text and not any(spans):
        raise Refused(
            "BadConfig", f"MINIO_BROWSER_SESSION_DURATION is {text!r}; it must be a duration such as 12h or 1h30m"
        )
    return {"timings.console_session_s": sum(spans)}


def _metrics(variables: Variables) -> dict[str, Any]:
    return {"metrics.public": variables.text("PROMETHEUS_AUTH_TYPE").lower() == "public"}


def ldap_settings(variables: Variables) -> dict[str, Any]:
    """Translate MinIO's LDAP variables into the settings of the section `[ldap]`."""
    if variables.switch(f"{_LDAP}ENABLE") is False or not (host := variables.text(f"{_LDAP}SERVER_ADDR")):
        return {}
    starts_tls = variables.switch(f"{_LDAP}SERVER_STARTTLS")
    is_plain = variables.switch(f"{_LDAP}SERVER_INSECURE") and not starts_tls
    is_unverified = variables.switch(f"{_LDAP}TLS_SKIP_VERIFY")
    password = variables.secret(f"{_LDAP}LOOKUP_BIND_PASSWORD")
    return {
        "ldap.urls": [f"{'ldap' if starts_tls or is_plain or host.endswith(':389') else 'ldaps'}://{host}"],
        "ldap.tls": "off" if is_plain else is_unverified and "unverified",
        "ldap.bind_dn": password and variables.text(f"{_LDAP}LOOKUP_BIND_DN"),  # no password: anonymous bind
        "ldap.bind_password": password,
        "ldap.user_bases": variables.items(f"{_LDAP}USER_DN_SEARCH_BASE_DN", ";"),
        "ldap.user_filter": variables.text(f"{_LDAP}USER_DN_SEARCH_FILTER"),
        "ldap.group_bases": variables.items(f"{_LDAP}GROUP_SEARCH_BASE_DN", ";"),
        "ldap.group_filter": variables.text(f"{_LDAP}GROUP_SEARCH_FILTER"),
    }


def openid_settings(variables: Variables) -> dict[str, Any]:
    """Translate MinIO's OpenID variables into the `[[oidc]]` sections."""
    issuers = (_issuer(variables, ending) for ending in variables.endings(f"{_OPENID}CONFIG_URL"))
    return {"oidc": [*filter(None, issuers)]}


def _issuer(variables: Variables, ending: str) -> dict[str, Any]:
    def name(field: str) -> str:
        return _OPENID + field + ending

    if variables.switch(name("ENABLE")) is False or not (url := variables.text(name("CONFIG_URL"))):
        return {}
    if not (client := variables.secret(name("CLIENT_ID"))):
        raise Refused("BadConfig", f"the required variable MINIO_{name('CLIENT_ID')} is missing")
    policies = variables.items(name("ROLE_POLICY"))
    claim = variables.text(name("CLAIM_PREFIX")) + (variables.text(name("CLAIM_NAME")) or "policy")
    if policies and claim != "policy":
        raise Refused("BadConfig", f"MINIO_{name('ROLE_POLICY')} and MINIO_{name('CLAIM_NAME')} exclude each other")
    redirect = "" if variables.switch(name("REDIRECT_URI_DYNAMIC")) else variables.text(name("REDIRECT_URI"))
    section = {
        "issuer": re.split(r"/\.well-known/|\?", url)[0],
        "discovery_url": url,
        "audiences": [client],
        "client_id": client,
        "client_secret": variables.secret(name("CLIENT_SECRET")),
        "policies": policies,
        "policy_claim": "" if policies else claim,
        "user_info": variables.switch(name("CLAIM_USERINFO")),
        "label": variables.text(name("DISPLAY_NAME")),
        "redirect_url": redirect or "../oauth_callback",
    }
    return {key: value for key, value in section.items() if value} | {"scopes": variables.items(name("SCOPES"), ", ")}


_SUBJECTS: tuple[Callable[[Variables], dict[str, Any]], ...] = (
    _s3,
    _audit,
    _console,
    _metrics,
    ldap_settings,
    openid_settings,
)
"""The translation function for each group of settings.

Each returns JSON-compatible values. An empty or false value leaves its setting at the default.
"""
