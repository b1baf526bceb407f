"""The settings for sign-in that the variables `MINIO_IDENTITY_LDAP_*` and `MINIO_IDENTITY_OPENID_*[_ID]` stand for."""

import re
from typing import Any

from api.minio.config.variables import Variables
from cluster.errors import Refused

_LDAP, _OPENID = "IDENTITY_LDAP_", "IDENTITY_OPENID_"


def ldap_settings(variables: Variables) -> dict[str, Any]:
    """The section `[ldap]`."""
    if variables.switch(f"{_LDAP}ENABLE") is False or not (host := variables.text(f"{_LDAP}SERVER_ADDR")):
        return {}
    starts_tls = variables.switch(f"{_LDAP}SERVER_STARTTLS")
    is_plain = variables.switch(f"{_LDAP}SERVER_INSECURE") and not starts_tls
    is_unverified = variables.switch(f"{_LDAP}TLS_SKIP_VERIFY")
    password = variables.secret(f"{_LDAP}LOOKUP_BIND_PASSWORD")
    return {
        "ldap.urls": [f"{'ldap' if starts_tls or is_plain or host.endswith(':389') else 'ldaps'}://{host}"],
        "ldap.tls": "off" if is_plain else is_unverified and "unverified",
        "ldap.bind_dn": password and variables.text(f"{_LDAP}LOOKUP_BIND_DN"),  # or else the bind is anonymous
        "ldap.bind_password": password,
        "ldap.user_bases": variables.items(f"{_LDAP}USER_DN_SEARCH_BASE_DN", ";"),
        "ldap.user_filter": variables.text(f"{_LDAP}USER_DN_SEARCH_FILTER"),
        "ldap.group_bases": variables.items(f"{_LDAP}GROUP_SEARCH_BASE_DN", ";"),
        "ldap.group_filter": variables.text(f"{_LDAP}GROUP_SEARCH_FILTER"),
    }


def openid_settings(variables: Variables) -> dict[str, Any]:
    """The sections `[[oidc]]`."""
    issuers = (_issuer(variables, ending) for ending in variables.endings(f"{_OPENID}CONFIG_URL"))
    return {"oidc": [*filter(None, issuers)]}


def _issuer(variables: Variables, ending: str) -> dict[str, Any]:
    def name(field: str) -> str:
        return _OPENID + field + ending

    if variables.switch(name("ENABLE")) is False or not (url := variables.text(name("CONFIG_URL"))):
        return {}
    if not (client := variables.secret(name("CLIENT_ID"))):
        raise Refused("BadConfig", f"MINIO_{name('CLIENT_ID')} is missing")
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
