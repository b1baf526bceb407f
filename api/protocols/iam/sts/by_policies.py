"""AssumeRoleWithWebIdentity without a role, as MinIO's clients send it, for issuers whose users get policies
directly."""

import trio

from api.core.access.policies.condition_keys import Claim
from api.protocols.iam.external.permissions import PermissionCollector
from api.protocols.iam.external.web import sign_in
from api.protocols.iam.protocol.arns import validation_error
from api.protocols.iam.protocol.request import IamRequest
from api.protocols.iam.sts.credentials import DURATION_S_MIN, issue_temporary_credentials
from api.protocols.iam.sts.tokens import TokenIdentity
from api.protocols.iam.sts.web_identity import (
    FETCH_TIMEOUT_S,
    WebIdentityVerifier,
    fetch,
    fetch_discovery_document,
    fetch_user_info,
)
from api.protocols.iam.sts.without_role import max_session_duration_s, session_policies_without_role
from api.protocols.s3.protocol.xml import element
from cluster.errors import Refused
from cluster.oidc import OidcConfig, minio_role_name
from metaraft.protocol.iam.model import SESSION_S_MAX


async def assume_without_role(request: IamRequest, issuers: WebIdentityVerifier, *, like_minio: bool) -> str:
    """Verify the token, and return the XML result with credentials that have the user's policies.

    By default, the credentials expire together with the token. Only a sign-in shows that the issuer still accepts the
    user, so a longer duration than that of a role's session is shortened.
    """
    services, began = request.services, trio.current_time()
    config, identity = await _verify_token(request, issuers)
    claims = identity.claims + await _fetch_user_info_claims(request, config, identity)
    request.call.extend_deadline(began)
    most, left_s = max_session_duration_s(like_minio=like_minio), float(str(dict(claims)["exp"])) - services.now()
    duration_s = request.int_parameter("DurationSeconds", int(max(1, min(left_s, most))), DURATION_S_MIN, most)
    duration_s = min(duration_s, SESSION_S_MAX)
    user = await sign_in(
        PermissionCollector(services.meta, services.keyring.root, request.call.deadline), config, claims
    )
    request.call.notes.user = f"oidc:{user.name}"
    policies = await session_policies_without_role(request, services.keyring.root, like_minio=like_minio)
    made = await issue_temporary_credentials(request, duration_s, name=user.name, policies=policies, web=user)
    return made + element("SubjectFromWebIdentityToken", user.subject) + element("Audience", user.audience)


async def _verify_token(request: IamRequest, issuers: WebIdentityVerifier) -> tuple[OidcConfig, TokenIdentity]:
    """Verify the request's token, and return the configuration of its issuer and the identity in the token.

    Issuers that assign policies never share an audience, so the token determines the issuer unless `RoleArn` selects
    one.
    """
    token = request.required_parameter("WebIdentityToken" if request.action.endswith("WebIdentity") else "Token")
    role = request.parameters.get("RoleArn", "").rpartition("/")[2]
    named = [one for one in issuers.policy_issuers if one.policies and role in map(minio_role_name, one.audiences)]
    refusals = []
    for config in named or issuers.policy_issuers:
        try:
            return config, await issuers.verify(token, request.services.now(), config)
        except Refused as error:
            refusals.append(error)
    no_issuer = validation_error(
        "sign-in without a role requires an issuer with oidc.policy_claim or oidc.policies, but none is configured"
    )
    raise min(refusals, key=lambda error: error.code == "InvalidIdentityToken", default=no_issuer)


async def _fetch_user_info_claims(
    request: IamRequest, config: OidcConfig, identity: TokenIdentity
) -> tuple[Claim, ...]:
    if not config.user_info:
        return ()
    access_token = request.required_parameter("WebIdentityAccessToken")
    try:
        with trio.fail_after(2 * FETCH_TIMEOUT_S):
            return await fetch_user_info(config, await fetch_discovery_document(fetch, config), access_token, identity)
    except (OSError, ValueError, RecursionError, trio.TooSlowError) as error:
        raise Refused(
            "IDPCommunicationError", f"cannot get claims from the issuer's UserInfo endpoint: {error}"
        ) from None
