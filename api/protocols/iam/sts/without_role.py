"""AssumeRole as MinIO has it: temporary credentials with the caller's own permissions, limited by the session's
policies.

MinIO's SDKs send no role. AWS's SDKs need one, so their users make one up.
"""

import re
from copy import replace

from api.core.access.policies.minio import from_minio
from api.protocols.iam.protocol.arns import invalid
from api.protocols.iam.protocol.request import IamRequest
from api.protocols.iam.sts.accounts import Accounts
from api.protocols.iam.sts.credentials import (
    DURATION_S_MIN,
    USER_SESSION_S_MAX,
    credentials,
    requested_attributes,
    require_own_session,
)
from api.protocols.iam.sts.session_policies import session_policies
from api.protocols.s3.protocol.xml import element, group
from cluster.errors import suppress_refused
from metaraft.protocol.iam.model import SESSION_S_MIN, Entity
from metaraft.protocol.iam.queries import GetEntity

DURATION_S_MAX = 365 * 86_400
"""As in MinIO. A session also ends with its access key."""


async def names_no_role(request: IamRequest, accounts: Accounts, *, like_minio: bool) -> bool:
    """Whether `RoleArn` is missing or made up. An ARN with the number of an account or the name of one of the caller's
    roles is mistyped instead. Without `like_minio`, only an ARN that mentions neither IAM nor a role is made up."""
    given = request.given.get("RoleArn", "").strip()
    if not given:  # without a policy, a forgotten role would give all permissions of the caller
        return like_minio or bool(request.given.get("Policy"))
    if not like_minio and (not given.startswith("arn:") or ":iam:" in given or "role/" in given):
        return False
    if await names_account(request, accounts):
        return False
    with suppress_refused("NoSuchEntity"):
        await request.peek(GetEntity(Entity("role", request.account, re.split("[:/]", given)[-1])))
        return False
    return True


async def names_account(request: IamRequest, accounts: Accounts) -> bool:
    """Whether `RoleArn` has the number of an account of this cluster."""
    if number := re.search(r"[0-9]{12}", request.given.get("RoleArn", "")):
        with suppress_refused("NoSuchEntity"):
            await accounts.find(number[0], request.call)
            return True
    return False


async def assume_own_rights(request: IamRequest) -> str:
    """The result of the action. No policy need allow it, but one may deny it."""
    duration_s = request.number("DurationSeconds", SESSION_S_MIN, DURATION_S_MIN, DURATION_S_MAX)
    require_own_session(request, "sts:AssumeRole", "sts:GetSessionToken")
    if (await requested_attributes(request)).actions:  # a session's tag would override a tag of the user
        raise invalid("Tags and SourceIdentity need a role")
    policies = await own_session_policies(request, request.account, like_minio=True)
    # Some permissions of a root rest on no policy. So its limited session is a federated user, which lacks those
    # permissions.
    name = "root" if policies and request.caller.kind == "root" else ""
    user = element("AssumedRoleId", str(request.caller.facts["aws:userid"])) + element("Arn", request.caller.arn)
    return await credentials(request, duration_s, name=name, policies=policies) + group("AssumedRoleUser", user)


def longest_session_s(*, like_minio: bool) -> int:
    """The longest session of a user of the directory or of an issuer."""
    return DURATION_S_MAX if like_minio else USER_SESSION_S_MAX


async def own_session_policies(request: IamRequest, account: str, *, like_minio: bool) -> tuple[str, ...]:
    """As `session_policies`. With `like_minio`, the parameter `Policy` has MinIO's meaning."""
    if not like_minio:
        return await session_policies(request, account)
    given = dict(request.given)
    if document := given.pop("Policy", ""):
        given["Policy"] = from_minio(document.encode())
    return await session_policies(replace(request, given=given), account)
