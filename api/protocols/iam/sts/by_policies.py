"""AssumeRoleWithWebIdentity without a role, as MinIO's clients send it, for issuers whose users get policies
directly."""

import trio

from api.core.access.external import LEVEL
from api.core.access.policies.condition_keys import Claim
from api.protocols.iam.external.permissions import Rights
from api.protocols.iam.external.web import sign_in
from api.protocols.iam.protocol.arns import invalid
from api.protocols.iam.protocol.request import IamRequest
from api.protocols.iam.sts.credentials import DURATION_S_MIN, credentials
from api.protocols.iam.sts.tokens import Identity
from api.protocols.iam.sts.web_identity import FETCH_S, Issuers, discover, fetch, user_info
from api.protocols.iam.sts.without_role import longest_session_s, own_session_policies
from api.protocols.s3.protocol.xml import element
from cluster.errors import Refused
from cluster.oidc import OidcConfig, role_name


async def assume_policies(request: IamRequest, issuers: Issuers, *, like_minio: bool) -> str:
    """Verify the token, and return the XML result with credentials that have the user's policies.

    By default, the credentials expire together with the token.
    """
    services, began = request.services, trio.current_time()
    await services.meta.require_level(LEVEL, "Assigning policies to OpenID Connect users")
    config, identity = await _verified(request, issuers)
    claims = identity.claims + await _further_claims(request, config, identity)
    request.call.note_answered(began)
    most, left_s = longest_session_s(like_minio=like_minio), float(str(dict(claims)["exp"])) - services.now()
    duration_s = request.number("DurationSeconds", int(max(1, min(left_s, most))), DURATION_S_MIN, most)
    user = await sign_in(Rights(services.meta, services.keyring.root, request.call.deadline), config, claims)
    request.call.notes.user = f"oidc:{user.name}"
    policies = await own_session_policies(request, services.keyring.root, like_minio=like_minio)
    made = await credentials(request, duration_s, name=user.name, policies=policies, web=user)
    return made + element("SubjectFromWebIdentityToken", user.subject) + element("Audience", user.audience)


async def _verified(request: IamRequest, issuers: Issuers) -> tuple[OidcConfig, Identity]:
    """Verify the request's token, and return the configuration of its issuer and the identity in the token.

    Issuers that assign policies never share an audience, so the token determines the issuer unless `RoleArn` selects
    one.
    """
    token = request.text("WebIdentityToken" if request.action.endswith("WebIdentity") else "Token")
    role = request.given.get("RoleArn", "").rpartition("/")[2]
    named = [one for one in issuers.giving_policies if one.policies and role in map(role_name, one.audiences)]
    refusals = []
    for config in named or issuers.giving_policies:
        try:
            return config, await issuers.verify(token, request.services.now(), config)
        except Refused as error:
            refusals.append(error)
    no_issuer = invalid(
        "sign-in without a role requires an issuer with oidc.policy_claim or oidc.policies, but none is configured"
    )
    raise min(refusals, key=lambda error: error.code == "InvalidIdentityToken", default=no_issuer)


async def _further_claims(request: IamRequest, config: OidcConfig, identity: Identity) -> tuple[Claim, ...]:
    if not config.user_info:
        return ()
    access_token = request.text("WebIdentityAccessToken")
    try:
        with trio.fail_after(2 * FETCH_S):
            return await user_info(config, await discover(fetch, config), access_token, identity)
    except (OSError, ValueError, RecursionError, trio.TooSlowError) as error:
        raise Refused(
            "IDPCommunicationError", f"cannot get claims from the issuer's UserInfo endpoint: {error}"
        ) from None
