"""Finds the users, groups, policies and keys of MinIO that a new cluster would refuse. Does no I/O.

This is only a forecast for the plan of a takeover. The import itself records what the cluster refuses.
"""

from collections import Counter
from collections.abc import Iterable, Iterator

from api.migration.minio.users.plan import UserPlan
from api.protocols.iam.protocol.arns import check_entity_name
from cluster.errors import Refused
from metaraft.protocol.iam.model import APPLIED_POLICY_OVERHEAD_BYTES, IDENTITY_BYTES_MAX, EntityKind
from metaraft.protocol.level_limits import RAISED_LIMITS


def record_expected_refusals(plan: UserPlan) -> None:
    """Add the items that a new cluster would refuse to the plan's losses, with the access keys that depend on them.

    The plan must not be imported afterwards.
    """
    export, limits = plan.export, RAISED_LIMITS
    plan.losses.update(_refused_names("policy", plan.policies, limits.policies))
    plan.losses.update(_refused_names("user", plan.users, limits.users))
    plan.losses.update(_refused_names("group", export.groups, limits.groups))
    sizes, groups = Counter[str](), Counter[str]()
    for user in plan.users:
        if f"user {user}" in plan.losses:
            plan.keys.pop(user, None)
            plan.withhold_access_keys([user], "cannot be imported")
        else:
            sizes[user] = _check_attachments(plan, f"user {user}", export.user_policies.get(user, ()), [user])
    for name, group in export.groups.items():
        members, policies = [one for one in group.members or () if one in sizes], export.group_policies.get(name, ())
        if f"group {name}" in plan.losses:
            plan.record_missing_membership(name, members)
            continue
        size = _check_attachments(plan, f"group {name}", policies, members)
        for member in members:
            groups[member] += 1
            sizes[member] += size
            if groups[member] > limits.user_groups:
                plan.losses[f"member {member} of group {name}"] = f"a user is in at most {limits.user_groups} groups"
                plan.record_missing_membership(name, [member])
    for name, one in plan.stand_ins.items():
        _check_attachments(plan, f"{one.kind.lower()} {name}", one.policies or (), [])
    for user in (user for user, size in sizes.items() if size > IDENTITY_BYTES_MAX):
        plan.losses[f"permissions of user {user}"] = f"its policies exceed {IDENTITY_BYTES_MAX} bytes in total"
    keys = Counter[str]()
    for name, key in plan.keys.items():
        keys[key.user] += 1
        if keys[key.user] > limits.user_keys:
            plan.losses[f"key {name}"] = f"its user {key.user} can have at most {limits.user_keys} keys"


def _refused_names(kind: EntityKind, names: Iterable[str], count_max: int) -> Iterator[tuple[str, str]]:
    taken: dict[str, str] = {}
    for name in names:
        try:
            check_entity_name("its name", name, kind)
        except Refused as error:
            yield f"{kind} {name}", error.message
            continue
        if (other := taken.setdefault(name.lower(), name)) != name:
            yield f"{kind} {name}", f"its name differs only in letter case from the {kind} {other}"
        elif len(taken) > count_max:
            yield f"{kind} {name}", f"at most {count_max} are possible"


def _check_attachments(plan: UserPlan, holder: str, policies: Iterable[str], users: list[str]) -> int:
    """Record the policies that cannot be attached to a user or group, and return the total size of the others."""
    sizes, most = list[int](), RAISED_LIMITS.attached_policies
    for policy in policies:
        if (is_lost := f"policy {policy}" in plan.losses) or len(sizes) >= most:
            reason = "the policy cannot be imported" if is_lost else f"at most {most} policies can be attached"
            plan.losses[f"policy {policy} of {holder}"] = reason
            plan.record_missing_policies(users, [policy])
        else:
            sizes.append(len(plan.policies.get(policy, "").encode()) + APPLIED_POLICY_OVERHEAD_BYTES)
    return sum(sizes)
