"""Sign-in for OpenID Connect users who get policies instead of a role, from `oidc.policies` or from a token claim."""

from collections.abc import Iterable

import msgspec

from api.core.access.external import (
    WebUser,
    decode_external_user,
    encode_external_user,
    iam_name_for_external_identity,
    web_user_from_claims,
)
from api.core.access.policies.condition_keys import Claim
from api.protocols.iam.entities.aws_policies import MINIO_POLICIES
from api.protocols.iam.external.permissions import PermissionCollector
from cluster.errors import Refused, suppress_refused
from cluster.oidc import OidcConfig
from metaraft.protocol.iam.commands import ChangeAccessKey
from metaraft.protocol.iam.queries import ListAccessKeys

_UNTRIMMED_CLAIMS_BYTES_MAX = 1200
"""The size of the claims above which a session drops long claims that its policies do not use, to fit into a cookie."""

_USER_BYTES_MAX = 4096
"""The maximum encoded size of an OpenID Connect user's record. It is small because every request carries the record in
its session token."""


async def sign_in(permissions: PermissionCollector, config: OidcConfig, claims: tuple[Claim, ...]) -> WebUser:
    """Check that the token's user has policies, and return the user for a new session.

    A sign-in is the only way to detect that the issuer has changed a user's permissions. So each sign-in also updates
    the user's access keys. After a refused sign-in, the keys have no permissions.

    Raises Refused (AccessDenied) if the sign-in is refused, and Unavailable.
    """
    try:
        user = await _build_user_from_claims(permissions, config, claims)
    except Refused as error:
        if error.code == "AccessDenied" and config.policy_claim:
            await _copy_claims_to_access_keys(
                permissions, msgspec.structs.replace(web_user_from_claims(claims, ()), claims=())
            )
        raise
    await _copy_claims_to_access_keys(permissions, user)
    return user


async def _build_user_from_claims(
    permissions: PermissionCollector, config: OidcConfig, claims: tuple[Claim, ...]
) -> WebUser:
    user = web_user_from_claims(
        claims, await _policies_listed_in_claim(permissions, config.policy_claim, claims) if config.policy_claim else ()
    )
    await add_oidc_user_permissions(permissions, user, [config])
    if len(msgspec.json.encode(user.claims)) > _UNTRIMMED_CLAIMS_BYTES_MAX:
        used = {
            key.replace("aws:groups", "jwt:groups") for one in permissions.policies for key in one.policy.condition_keys
        }
        dropped = tuple(name for name, value in user.claims if len(str(value)) > 100 and f"jwt:{name}" not in used)
        kept = tuple(claim for claim in user.claims if claim[0] not in dropped)
        user = msgspec.structs.replace(user, claims=kept, dropped=dropped)
    if len(msgspec.json.encode(user)) > _USER_BYTES_MAX:
        raise Refused(
            "AccessDenied",
            f"the names of your policies and the token claims that they use exceed {_USER_BYTES_MAX} bytes in total",
        )
    return user


async def _copy_claims_to_access_keys(permissions: PermissionCollector, user: WebUser) -> None:
    def comparable_fields(one: WebUser) -> object:
        return one.policies, {claim for claim in one.claims if claim[0] != "jti"}

    meta, query = (
        permissions.meta,
        ListAccessKeys(permissions.record_entity_dependency("user", iam_name_for_external_identity(user))),
    )
    with suppress_refused("NoSuchEntity"):
        for key in (await meta.read(query, deadline=permissions.deadline)).keys:
            if (
                key.external
                and isinstance(old := decode_external_user(key.external), WebUser)
                and comparable_fields(old) != comparable_fields(user)
            ):
                with suppress_refused("NoSuchAccessKey"):
                    await meta.commit(
                        ChangeAccessKey(key.access_key, external=encode_external_user(user)),
                        deadline=permissions.deadline,
                    )


async def add_oidc_user_permissions(
    permissions: PermissionCollector, user: WebUser, issuers: Iterable[OidcConfig]
) -> None:
    """Add the policies and the `jwt:` condition keys of an OpenID Connect user to the collector.

    Raises Refused: InvalidCredentials if the user's issuer is not configured, and AccessDenied if a configured policy
    is missing or the user's last sign-in was refused. Raises Unavailable if the metadata cannot be read.
    """
    config = next((one for one in issuers if one.assigns_policies_directly and user.audience in one.audiences), None)
    if config is None or not (config.discovery_url or config.issuer == user.issuer):
        raise Refused("InvalidCredentials", f"the OpenID Connect issuer of the user {user.name} is not configured")
    await permissions.add_named_policies(config.policies, "oidc.policies")
    if config.policy_claim:
        if not user.policies:
            raise Refused(
                "AccessDenied", f"the last sign-in of {user.name} was refused, so this access key has no permissions"
            )
        await permissions.add_named_policies(user.policies, f"the claim {config.policy_claim}", required=False)
    await permissions.add_user_or_group_policies("user", iam_name_for_external_identity(user))
    permissions.facts |= {f"jwt:{name}": value for name, value in user.claims}
    permissions.unknown |= {f"jwt:{name}" for name in user.dropped}


async def _policies_listed_in_claim(
    permissions: PermissionCollector, claim: str, claims: tuple[Claim, ...]
) -> list[str]:
    """Return the names of the existing policies that a claim lists. Raises Refused (AccessDenied) if there are none.

    The claim is a list or a comma-separated string. It often lists all groups of a person. So names must match exactly,
    and AWS's built-in policies are ignored: a company's group AdministratorAccess is meant for AWS.
    """
    value = dict(claims).get(claim.lower(), "")
    text = value if isinstance(value, str) else ",".join(value)
    own = await permissions.list_entity_names("policy")
    # IAM ignores case, so an account's policy ReadOnly hides the built-in readonly.
    hidden = {name.lower() for name in own}
    known = {name.strip() for name in text.split(",")} & {
        *own,
        *(one for one in MINIO_POLICIES if one.lower() not in hidden),
    }
    if not known:
        found = f"does not list any policy of this cluster: {text[:500]!r}" if text else "is missing"
        raise Refused("AccessDenied", f"the token's claim {claim} {found}")
    return sorted(known)
