"""The sections `[[oidc]]` of `cluster.toml`."""

import re

import msgspec

_ISSUER = re.compile(r"https?://[A-Za-z0-9.:-]+(/[!-~]*)?")
JWKS_URL = re.compile(r"(https://[A-Za-z0-9.:-]+|http://(127\.0\.0\.1|localhost)(:[0-9]+)?)(/[!-~]*)?")
_ROLE_NAME = re.compile(r"[A-Za-z0-9_+=,.@-]{1,64}")


class OidcConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """An OpenID Connect issuer, whose tokens for one of the `audiences` can be exchanged for temporary credentials
    (AssumeRoleWithWebIdentity). Its keys are read from `jwks_url`, an https address, or http on this host; by default
    from the one that the issuer publishes. `ca_file` has the only authorities that are trusted for these requests, and
    `token_file` a bearer token for them.

    With `client_id`, the console offers sign-in by this issuer, under the name `label`. A user gets the first of the
    `roles` in root's account that trusts that user. A confidential client has a `client_secret_file`."""

    issuer: str
    jwks_url: str = ""
    audiences: tuple[str, ...]
    ca_file: str = ""
    token_file: str = ""
    client_id: str = ""
    client_secret_file: str = ""
    roles: tuple[str, ...] = ()
    scopes: tuple[str, ...] = ("email", "profile")
    label: str = ""


def invalid_oidc(issuers: tuple[OidcConfig, ...]) -> str | None:
    """Why the sections are not valid, or None."""
    for each in issuers:
        if not _ISSUER.fullmatch(each.issuer):
            return f"oidc.issuer is {each.issuer!r}; it must be https://HOST or https://HOST/PATH"
        if not each.jwks_url and not JWKS_URL.fullmatch(each.issuer):
            return f"oidc.jwks_url is missing; {each.issuer!r} needs one, because it does not begin with https://"
        if each.jwks_url and not JWKS_URL.fullmatch(each.jwks_url):
            return f"oidc.jwks_url is {each.jwks_url!r}; it must begin with https://, or http://127.0.0.1"
        if not all(each.audiences) or not each.audiences:
            return f"oidc.audiences of {each.issuer!r} must name at least one audience"
        if reason := _invalid_sign_in(each):
            return reason
    return None if len({each.issuer for each in issuers}) == len(issuers) else "an oidc.issuer is given twice"


def _invalid_sign_in(oidc: OidcConfig) -> str | None:
    if not oidc.client_id:
        is_meant = oidc.roles or oidc.client_secret_file or oidc.label
        return f"oidc.client_id of {oidc.issuer!r} is missing; sign-in to the console needs it" if is_meant else None
    if oidc.client_id not in oidc.audiences:
        return f"oidc.client_id {oidc.client_id!r} must also be one of oidc.audiences"
    if not JWKS_URL.fullmatch(oidc.issuer):
        return f"oidc.issuer is {oidc.issuer!r}; for sign-in it must begin with https://, or http://127.0.0.1"
    if not oidc.roles or not all(map(_ROLE_NAME.fullmatch, oidc.roles)):
        return f'oidc.roles of {oidc.issuer!r} must have the names of the roles that users get, such as ["admins"]'
    return None
