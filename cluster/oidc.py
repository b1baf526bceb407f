"""The sections `[[oidc]]` of `cluster.toml`."""

import base64
import hashlib
import re

import msgspec

_ISSUER = re.compile(r"https?://[A-Za-z0-9._:-]+(/[!-~]*)?")
JWKS_URL = re.compile(r"(https://[A-Za-z0-9.:-]+|http://(127\.0\.0\.1|localhost)(:[0-9]+)?)(/[!-~]*)?")
_ROLE_NAME = re.compile(r"[A-Za-z0-9_+=,.@-]{1,64}")


class OidcConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """An OpenID Connect issuer. Its users can exchange their tokens for temporary credentials
    (AssumeRoleWithWebIdentity), and sign in to the console.

    Trilith fetches the issuer's public keys every hour, and at most once a minute if a token names an unknown key. A
    token can have up to 100,000 characters, and must be signed with RS256, PS256, ES256, or their 384-bit or 512-bit
    variants.

    Trilith contacts the issuer only for sign-ins, so `trilith status` does not monitor it. The log event
    `oidc_keys_unavailable` says why its keys could not be fetched.
    """

    issuer: str
    """`https://HOST/PATH`, exactly as it appears in the tokens."""
    jwks_url: str = ""
    """The URL of the issuer's public keys (`http://` only on this host); by default, from the discovery document."""
    audiences: tuple[str, ...]
    """The client ids to accept in a token's claim `aud` or `azp`; at least one."""
    ca_file: str = ""
    """A file with the only CAs to trust for this issuer; by default, the CAs trusted for all external services."""
    token_file: str = ""
    """A file with a bearer token to send when fetching the discovery document and the keys."""
    client_id: str = ""
    """The console's client id at the issuer, one of `audiences`. Sign-in to the console needs it."""
    client_secret_file: str = ""
    """A file with the secret of a confidential client, which is read at each sign-in. Some issuers misread a
    secret with `+`, `:` or `%`."""
    roles: tuple[str, ...] = ()
    """Roles of root's account. A user who signs in to the console gets the first one that trusts that user.
    The session and its links end with the role's maximum session duration: 12 hours for a role that the console
    created, and by default one hour for one from `aws iam`."""
    scopes: tuple[str, ...] = ("email", "profile")
    """The scopes to request at sign-in, in addition to `openid`. Some issuers send the claim `groups` only for an
    additional scope."""
    label: str = ""
    """The issuer's name on the sign-in page; by default, its host name."""
    client_secret: str = ""
    """The secret of a confidential client."""
    redirect_url: str = ""
    """The redirect URL that is registered at the issuer, such as `../oauth_callback`; by default, the console's
    page."""
    policies: tuple[str, ...] = ()
    """The policies that all users of the issuer get, instead of a role."""
    policy_claim: str = ""
    """The claim that lists each user's policies, instead of a role."""
    user_info: bool = False
    """Also reads claims from the UserInfo endpoint; STS requests then need `WebIdentityAccessToken`. Needs `policies`
    or `policy_claim`."""
    discovery_url: str = ""
    """An internal URL of the discovery document, which then provides the issuer's name, and the scopes if `scopes` is
    empty. Needs `policies` or `policy_claim`. With `http://`, anyone on the network can forge a sign-in."""

    def __repr__(self) -> str:
        return f"OidcConfig(issuer={self.issuer!r}, audiences={self.audiences!r})"

    @property
    def assigns_policies_directly(self) -> bool:
        """Whether the issuer's users get policies directly, without assuming a role."""
        return bool(self.policies or self.policy_claim)


def minio_role_name(client_id: str) -> str:
    """Return the pseudo role name with which MinIO clients request the `policies` of an OIDC client."""
    digest = hashlib.sha1(client_id.encode(), usedforsecurity=False).digest()
    return base64.urlsafe_b64encode(digest, padded=False).decode()


def why_oidc_invalid(issuers: tuple[OidcConfig, ...]) -> str | None:
    """Return the reason why the `[[oidc]]` sections are invalid, or None if they are valid."""
    for each in issuers:
        if not _ISSUER.fullmatch(each.issuer):
            return f"oidc.issuer is {each.issuer!r}; it must be https://HOST or https://HOST/PATH"
        if not (each.jwks_url or each.discovery_url) and not JWKS_URL.fullmatch(each.issuer):
            return f"oidc.jwks_url is missing; {each.issuer!r} needs one, because it does not begin with https://"
        if each.jwks_url and not JWKS_URL.fullmatch(each.jwks_url):
            return f"oidc.jwks_url is {each.jwks_url!r}; it must begin with https://, or http://127.0.0.1"
        if not all(each.audiences) or not each.audiences:
            return f"oidc.audiences of {each.issuer!r} must name at least one audience"
        if reason := _why_policy_settings_invalid(each, issuers) or _why_sign_in_settings_invalid(each):
            return reason
    names = [each.issuer for each in issuers if not each.assigns_policies_directly]
    return (
        None
        if len({*names}) == len(names)
        else "the same oidc.issuer is given twice; each issuer needs only one [[oidc]] section"
    )


def _why_policy_settings_invalid(oidc: OidcConfig, issuers: tuple[OidcConfig, ...]) -> str | None:
    if sum(map(bool, (oidc.roles, oidc.policies, oidc.policy_claim))) > 1:
        return f"{oidc.issuer!r} can have only one of oidc.roles, oidc.policies and oidc.policy_claim"
    if not oidc.assigns_policies_directly:
        is_meant = oidc.discovery_url or oidc.user_info
        return "oidc.discovery_url and oidc.user_info need oidc.policies or oidc.policy_claim" if is_meant else None
    if oidc.discovery_url and not _ISSUER.fullmatch(oidc.discovery_url):
        return f"oidc.discovery_url is {oidc.discovery_url!r}; it must be https://HOST/PATH"
    if sum(each.assigns_policies_directly and not {*each.audiences}.isdisjoint(oidc.audiences) for each in issuers) > 1:
        return f"two [[oidc]] sections give policies to the same audience of {oidc.issuer!r}"
    return None


def _why_sign_in_settings_invalid(oidc: OidcConfig) -> str | None:
    if not oidc.client_id:
        is_meant = oidc.roles or oidc.client_secret_file or oidc.client_secret or oidc.label
        return f"oidc.client_id of {oidc.issuer!r} is missing; sign-in to the console needs it" if is_meant else None
    if oidc.client_id not in oidc.audiences:
        return f"oidc.client_id {oidc.client_id!r} must also be one of oidc.audiences"
    if not oidc.discovery_url and not JWKS_URL.fullmatch(oidc.issuer):
        return f"oidc.issuer is {oidc.issuer!r}; for sign-in it must begin with https://, or http://127.0.0.1"
    if not (oidc.roles or oidc.assigns_policies_directly) or not all(map(_ROLE_NAME.fullmatch, oidc.roles)):
        return f'oidc.roles of {oidc.issuer!r} must have the names of the roles that users get, such as ["admins"]'
    return None
