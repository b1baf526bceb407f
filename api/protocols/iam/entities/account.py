"""The IAM action GetAccountSummary, which reports the entity counts and quotas of an account."""

from api.protocols.iam.protocol.request import IamRequest, Operations, define_operation
from api.protocols.s3.protocol.xml import element, group
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.iam.model import (
    ACCOUNT_ROLES_MAX,
    INLINE_CHARACTERS_MAX,
    POLICY_CHARACTERS_MAX,
    POLICY_VERSIONS_MAX,
    TRUST_POLICY_CHARACTERS_MAX,
    EntityKind,
)
from metaraft.protocol.iam.queries import ListEntities
from metaraft.protocol.level_limits import RAISED_LIMITS

_QUOTAS = {
    "AssumeRolePolicySizeQuota": TRUST_POLICY_CHARACTERS_MAX,
    "GroupPolicySizeQuota": INLINE_CHARACTERS_MAX["group"],
    "PolicySizeQuota": POLICY_CHARACTERS_MAX,
    "RolePolicySizeQuota": INLINE_CHARACTERS_MAX["role"],
    "RolesQuota": ACCOUNT_ROLES_MAX,
    "UserPolicySizeQuota": INLINE_CHARACTERS_MAX["user"],
    "VersionsPerPolicyQuota": POLICY_VERSIONS_MAX,
}


async def get_account_summary(request: IamRequest) -> str:
    """Handle the IAM action GetAccountSummary."""
    await request.authorize_arn()
    kinds: dict[str, EntityKind] = {"Users": "user", "Groups": "group", "Roles": "role", "Policies": "policy"}
    counts = {name: await _count_entities(request, kind) for name, kind in kinds.items()}
    limits = RAISED_LIMITS
    quotas = {f"AttachedPoliciesPer{kind}Quota": limits.attached_policies for kind in ("Group", "Role", "User")}
    quotas |= {"GroupsPerUserQuota": limits.user_groups, "GroupsQuota": limits.groups, "PoliciesQuota": limits.policies}
    entries = sorted({**counts, **quotas, **_QUOTAS}.items())
    shown = [group("entry", element("key", name), element("value", value)) for name, value in entries]
    return group("SummaryMap", *shown)


async def _count_entities(request: IamRequest, kind: EntityKind) -> int:
    count, after = 0, ""
    while True:
        found = await request.read(ListEntities(kind, request.account, after=after, limit=LIST_LIMIT_MAX))
        count += len(found.users) + len(found.groups) + len(found.roles) + len(found.policies)
        if found.next_after is None:
            return count
        after = found.next_after


OPERATIONS: Operations = {"GetAccountSummary": define_operation(get_account_summary)}
