"""MinIO's variant of AssumeRole: temporary credentials with the caller's own permissions, limited by session policies.

MinIO's SDKs send no role. AWS's SDKs require a role ARN, so their users send a dummy value.

The credentials last an hour by default, and can call neither IAM nor STS. The call needs no permission, but a Deny of
`sts:AssumeRole` or `sts:GetSessionToken` on `*` forbids it.
"""

import re
from copy import replace

from api.protocols.iam.protocol.arns import validation_error
from api.protocols.iam.protocol.request import IamRequest
from api.protocols.iam.sts.accounts import AccountNumberCache
from api.protocols.iam.sts.credentials import (
    DURATION_S_MIN,
    USER_SESSION_S_MAX,
    authorize_session_as_caller,
    issue_temporary_credentials,
    requested_session_attributes,
)
from api.protocols.iam.sts.session_policies import merge_session_policies
from api.protocols.s3.protocol.xml import element, group
from cluster.errors import suppress_refused
from metaraft.protocol.iam.model import SESSION_S_MIN, Entity
from metaraft.protocol.iam.queries import GetEntity
lazy from api.core.access.policies.minio import validate_minio_policy

DURATION_S_MAX = 365 * 86_400
"""The maximum session duration, as in MinIO. A session also expires together with its access key."""


async def is_role_missing_or_dummy(request: IamRequest, accounts: AccountNumberCache, *, like_minio: bool) -> bool:
    """Return whether `RoleArn` is missing or is a dummy value.

    An ARN with the number of an existing account, or the name of one of the caller's roles, counts as mistyped rather
    than as a dummy. Without `like_minio`, an ARN is a dummy only if it mentions neither IAM nor a role.
    """
    given = request.parameters.get("RoleArn", "").strip()
    if not given:  # without a session policy, a forgotten RoleArn would grant all the caller's permissions
        return like_minio or bool(request.parameters.get("Policy"))
    if not like_minio and (not given.startswith("arn:") or ":iam:" in given or "role/" in given):
        return False
    if await role_arn_has_known_account(request, accounts):
        return False
    with suppress_refused("NoSuchEntity"):
        await request.read_for_authorization(GetEntity(Entity("role", request.account, re.split("[:/]", given)[-1])))
        return False
    return True


async def role_arn_has_known_account(request: IamRequest, accounts: AccountNumberCache) -> bool:
    """Return whether `RoleArn` contains the number of an account in this cluster."""
    if number := re.search(r"[0-9]{12}", request.parameters.get("RoleArn", "")):
        with suppress_refused("NoSuchEntity"):
            await accounts.find(number[0], request.call)
            return True
    return False


async def issue_session_with_own_permissions(request: IamRequest) -> str:
    """Handle AssumeRole without a role, and return the XML result. The action needs no Allow, but a policy can deny
    it."""
    duration_s = request.int_parameter("DurationSeconds", SESSION_S_MIN, DURATION_S_MIN, DURATION_S_MAX)
    authorize_session_as_caller(request, "sts:AssumeRole", "sts:GetSessionToken")
    if requested_session_attributes(request).required_actions:  # a session tag would override the user's tag
        raise validation_error("the parameters Tags and SourceIdentity require a role; set RoleArn")
    policies = await session_policies_without_role(request, request.account, like_minio=True)
    # A root user has some permissions that do not come from a policy. So a root session with a session policy is issued
    # as a federated user, which lacks those permissions.
    name = "root" if policies and request.caller.kind == "root" else ""
    user = element("AssumedRoleId", str(request.caller.facts["aws:userid"])) + element("Arn", request.caller.arn)
    return await issue_temporary_credentials(request, duration_s, name=name, policies=policies) + group(
        "AssumedRoleUser", user
    )


def max_session_duration_s(*, like_minio: bool) -> int:
    """Return the maximum session duration for an LDAP or OpenID Connect user."""
    return DURATION_S_MAX if like_minio else USER_SESSION_S_MAX


async def session_policies_without_role(request: IamRequest, account: str, *, like_minio: bool) -> tuple[str, ...]:
    """Return the merged session policies of a request without a role.

    With `like_minio`, the parameter `Policy` is first translated from MinIO's policy language.
    """
    if not like_minio:
        return await merge_session_policies(request, account)
    given = dict(request.parameters)
    if document := given.pop("Policy", ""):
        given["Policy"] = validate_minio_policy(document.encode())
    return await merge_session_policies(replace(request, parameters=given), account)
