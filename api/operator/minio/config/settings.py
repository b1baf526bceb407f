"""Translates MinIO's variables into Trilith settings.

The sign-in settings come from `MINIO_IDENTITY_LDAP_*` and `MINIO_IDENTITY_OPENID_*[_ID]`.
"""

import re
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from api.operator.minio.config.variables import MinioVariables
from cluster.config import AUDIT_TOKEN_USER, DOMAIN, S3Config
from cluster.errors import Refused
from cluster.text import parse_seconds, why_duration_ambiguous

SECURITY_SETTINGS = ("audit.webhook", "s3.new_bucket_encryption", "timings.console_session_s")
"""The security settings that must take effect if a variable sets them. Otherwise the server must not start."""

_HOST = re.compile(r"\A(?:https?://)?(?:\*\.)?([^:/]*[^:/.]).*")

_LDAP, _OPENID = "IDENTITY_LDAP_", "IDENTITY_OPENID_"


def settings_from_variables(variables: MinioVariables) -> dict[str, Any]:
    """Translate MinIO's variables, and return the resulting setting values by setting name."""
    return {key: value for subject in _TRANSLATORS for key, value in subject(variables).items() if value}


def _s3_settings(variables: MinioVariables) -> dict[str, Any]:
    hosts = (_HOST.sub(r"\1", one.lower()) for one in variables.get_list("DOMAIN"))
    # Entries that are not valid domain names could never match a request's Host header.
    domains = [host for host in hosts if DOMAIN.fullmatch(host)]
    return {
        "s3.like_minio": True,
        "s3.region": variables.get_text("SITE_REGION", "REGION", "REGION_NAME"),
        "s3.domains": domains and [*dict.fromkeys([*domains, *S3Config().domains])],
        "s3.cors_origins": variables.get_list("API_CORS_ALLOW_ORIGIN"),
        "s3.public_url": variables.get_text("SERVER_URL"),
        "s3.console_url": variables.get_text("BROWSER_REDIRECT_URL"),
        "s3.console_redirect": False in (variables.get_bool("BROWSER"), variables.get_bool("BROWSER_REDIRECT"))
        and "off",
        "s3.new_bucket_encryption": variables.get_bool("KMS_AUTO_ENCRYPTION") and "default",
        "compress": variables.get_bool("COMPRESSION_ENABLE", "COMPRESS"),
    }


def _audit_settings(variables: MinioVariables) -> dict[str, Any]:
    """Translate MinIO's audit webhook variables into the `audit` settings.

    As in MinIO, reads are logged too, and the token is the entire value of the Authorization header.
    """
    name = "AUDIT_WEBHOOK"
    suffixes = [one for one in variables.id_suffixes(f"{name}_ENABLE") if variables.get_bool(f"{name}_ENABLE{one}")]
    if not suffixes or not (url := variables.get_text(*(f"{name}_ENDPOINT{one}" for one in suffixes))):
        return {}
    if len(suffixes) > 1 or variables.get_text(f"{name}_CLIENT_CERT{suffixes[0]}", f"{name}_PROXY{suffixes[0]}"):
        reason = "Trilith supports only one audit webhook, without a client certificate or its own proxy"
        raise Refused("BadConfig", f"MINIO_{name}_ENABLE{suffixes[-1]} cannot be honored: {reason}")
    if token := variables.get_text(f"{name}_AUTH_TOKEN{suffixes[0]}"):
        url = re.sub(r"://([^/]*@)?", f"://{AUDIT_TOKEN_USER}:{quote(token, safe='')}@", url, count=1)
    return {"audit.enabled": True, "audit.webhook": url, "audit.reads": True}


def _limit_settings(variables: MinioVariables) -> dict[str, Any]:
    if not re.fullmatch("[0-9]{1,9}", requests := variables.get_text("API_REQUESTS_MAX") or "0"):
        raise Refused("BadConfig", f"MINIO_API_REQUESTS_MAX is {requests!r}; it must be a number")
    return {
        "limits.requests_in_flight_max": int(requests),
        "timings.console_session_s": _duration_s(variables, "BROWSER_SESSION_DURATION"),
        "timings.upload_abandoned_s": _duration_s(variables, "API_STALE_UPLOADS_EXPIRY"),
    }


def _duration_s(variables: MinioVariables, name: str) -> float:
    """Return the seconds of a variable such as `1h30m`, or 0 if it is absent."""
    text = variables.get_text(name)
    if reason := why_duration_ambiguous(text):
        raise Refused("BadConfig", f"MINIO_{name}: {reason}")
    spans = [parse_seconds(span) for span in re.split(r"(?<=[a-z])(?=[0-9])", text)]
    if text and (None in spans or not any(spans)):
        raise Refused("BadConfig", f"MINIO_{name} is {text!r}; it must be a duration such as 12h or 1h30m")
    return sum(filter(None, spans))


def _metrics_settings(variables: MinioVariables) -> dict[str, Any]:
    return {"metrics.public": variables.get_text("PROMETHEUS_AUTH_TYPE").lower() == "public"}


def ldap_settings(variables: MinioVariables) -> dict[str, Any]:
    """Translate MinIO's LDAP variables into the settings of the section `[ldap]`."""
    if variables.get_bool(f"{_LDAP}ENABLE") is False or not (host := variables.get_text(f"{_LDAP}SERVER_ADDR")):
        return {}
    starts_tls = variables.get_bool(f"{_LDAP}SERVER_STARTTLS")
    is_plain = variables.get_bool(f"{_LDAP}SERVER_INSECURE") and not starts_tls
    is_unverified = variables.get_bool(f"{_LDAP}TLS_SKIP_VERIFY")
    password = variables.get_secret(f"{_LDAP}LOOKUP_BIND_PASSWORD")
    return {
        "ldap.urls": [f"{'ldap' if starts_tls or is_plain or host.endswith(':389') else 'ldaps'}://{host}"],
        "ldap.tls": "off" if is_plain else is_unverified and "unverified",
        "ldap.bind_dn": password and variables.get_text(f"{_LDAP}LOOKUP_BIND_DN"),  # no password: anonymous bind
        "ldap.bind_password": password,
        "ldap.user_bases": variables.get_list(f"{_LDAP}USER_DN_SEARCH_BASE_DN", ";"),
        "ldap.user_filter": variables.get_text(f"{_LDAP}USER_DN_SEARCH_FILTER"),
        "ldap.group_bases": variables.get_list(f"{_LDAP}GROUP_SEARCH_BASE_DN", ";"),
        "ldap.group_filter": variables.get_text(f"{_LDAP}GROUP_SEARCH_FILTER"),
    }


def openid_settings(variables: MinioVariables) -> dict[str, Any]:
    """Translate MinIO's OpenID variables into the `[[oidc]]` sections."""
    issuers = (_issuer_section(variables, suffix) for suffix in variables.id_suffixes(f"{_OPENID}CONFIG_URL"))
    return {"oidc": [*filter(None, issuers)]}


def _issuer_section(variables: MinioVariables, suffix: str) -> dict[str, Any]:
    def variable_name(field: str) -> str:
        return _OPENID + field + suffix

    if variables.get_bool(variable_name("ENABLE")) is False or not (
        url := variables.get_text(variable_name("CONFIG_URL"))
    ):
        return {}
    if not (client := variables.get_secret(variable_name("CLIENT_ID"))):
        raise Refused("BadConfig", f"the required variable MINIO_{variable_name('CLIENT_ID')} is missing")
    policies = variables.get_list(variable_name("ROLE_POLICY"))
    claim = variables.get_text(variable_name("CLAIM_PREFIX")) + (
        variables.get_text(variable_name("CLAIM_NAME")) or "policy"
    )
    if policies and claim != "policy":
        raise Refused(
            "BadConfig",
            f"MINIO_{variable_name('ROLE_POLICY')} and MINIO_{variable_name('CLAIM_NAME')} exclude each other",
        )
    redirect = (
        ""
        if variables.get_bool(variable_name("REDIRECT_URI_DYNAMIC"))
        else variables.get_text(variable_name("REDIRECT_URI"))
    )
    section = {
        "issuer": re.split(r"/\.well-known/|\?", url)[0],
        "discovery_url": url,
        "audiences": [client],
        "client_id": client,
        "client_secret": variables.get_secret(variable_name("CLIENT_SECRET")),
        "policies": policies,
        "policy_claim": "" if policies else claim,
        "user_info": variables.get_bool(variable_name("CLAIM_USERINFO")),
        "label": variables.get_text(variable_name("DISPLAY_NAME")),
        "redirect_url": redirect or "../oauth_callback",
    }
    return {key: value for key, value in section.items() if value} | {
        "scopes": variables.get_list(variable_name("SCOPES"), ", ")
    }


_TRANSLATORS: tuple[Callable[[MinioVariables], dict[str, Any]], ...] = (
    _s3_settings,
    _audit_settings,
    _limit_settings,
    _metrics_settings,
    ldap_settings,
    openid_settings,
)
"""The translation function for each group of settings.

Each returns JSON-compatible values. An empty or false value leaves its setting at the default.
"""
