"""`mc admin policy`, implemented with IAM's managed policies.

A policy in the account overrides the built-in MinIO policy with the same name.
"""

from functools import partial

import msgspec

from api.core.access.new_policies import parse_new
from api.core.access.policies.minio import as_given, from_minio
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.protocols.iam.entities.aws_policies import DOCUMENTS, OF_MINIO, aws_policy
from api.protocols.iam.entities.identity_policies import attach, detach
from api.protocols.iam.entities.policies import create_policy, create_version, delete_policy, delete_version
from api.protocols.iam.protocol.arns import arn_of, word_for
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused
from metaraft.protocol.iam.model import AWS_ACCOUNT, POLICY_VERSIONS_MAX, Entity, Group, ManagedPolicy, User
from metaraft.protocol.iam.queries import EntityFound, GetPolicyDocument

_BUILT_IN = {
    DOCUMENTS["consoleAdmin"][1]: ("admin:*", "kms:*", "s3:*"),
    DOCUMENTS["diagnostics"][1]: ("admin:Prometheus admin:ServerInfo",),
    DOCUMENTS["readonly"][1]: ("s3:GetBucketLocation s3:GetObject",),
}
"""The actions of each statement as MinIO writes them, for the built-in policies whose Trilith document differs."""


class Association(msgspec.Struct):
    policies: list[str]
    user: str = ""
    group: str = ""


def for_clients(document: str) -> str:
    """Convert a stored policy document to the form that MinIO's clients expect."""
    if document not in _BUILT_IN:
        return as_given(document)
    statements = [
        {"Effect": "Allow", "Action": actions.split()} | ({"Resource": ["arn:aws:s3:::*"]} if "s3:" in actions else {})
        for actions in _BUILT_IN[document]
    ]
    return msgspec.json.encode({"Version": "2012-10-17", "Statement": statements}).decode()


def policy_names(found: EntityFound) -> list[str]:
    """Return the sorted names of the managed policies that are attached to a user or group."""
    return sorted(policy.name for policy in found.attached)


async def set_attached(admin: AdminRequest, holder: Entity, policy: ManagedPolicy, *, attached: bool) -> None:
    """Attach or detach a policy."""
    handler, verb = (attach, "Attach") if attached else (detach, "Detach")
    kind = word_for(holder.kind)
    given = {f"{kind}Name": holder.name, "PolicyArn": arn_of(policy)}
    await handler(holder.kind, admin.iam(f"{verb}{kind}Policy", **given))


# ---- policy documents


async def _put(admin: AdminRequest) -> None:
    name, document = (
        admin.text("name"),
        (await parse_new(admin.parts.iam.meta, from_minio(admin.body), "identity")).text,
    )
    if name in DOCUMENTS and name not in OF_MINIO:
        raise _built_in(name)
    if await admin.find("policy", name) is None:
        await create_policy(admin.iam("CreatePolicy", PolicyName=name, PolicyDocument=document))
    else:
        await admin.iam("CreatePolicyVersion").authorize(admin.entity("policy", name))
    policy = await _named(admin, name)
    if await _document(admin, policy) != document:
        await _drop_versions(admin, policy, keep=POLICY_VERSIONS_MAX - 2)
        given = {"PolicyArn": arn_of(policy), "PolicyDocument": document, "SetAsDefault": "true"}
        await create_version(admin.iam("CreatePolicyVersion", **given))
    if (replaced := aws_policy(name)) is not None:
        for member in await admin.members(_entity(replaced)):
            holder = admin.entity("user" if isinstance(member, User) else "group", member.name)
            await set_attached(admin, holder, policy, attached=True)
            await set_attached(admin, holder, replaced, attached=False)


async def _remove(admin: AdminRequest) -> None:
    """Handle `mc admin policy remove`. As in MinIO, removing a policy that does not exist succeeds."""
    name = admin.text("name")
    await admin.iam("DeletePolicy").authorize(admin.entity("policy", name))
    found = await admin.find("policy", name)
    if found and (policy := found.policy):
        if policy.attachments or policy.boundaries:
            raise Refused("PolicyInUse", f"the policy {name!r} is in use; detach it first")
        await _drop_versions(admin, policy, keep=0)
        await delete_policy(admin.iam("DeletePolicy", PolicyArn=arn_of(policy)))
    elif name in DOCUMENTS:
        raise _built_in(name)


async def _info(admin: AdminRequest) -> object:
    policy = await _named(admin, admin.text("name"))
    await admin.iam("GetPolicyVersion").authorize(_entity(policy))
    document = msgspec.Raw(for_clients(await _document(admin, policy)))
    if "v" not in admin.query:
        return document
    dates = {"CreateDate": iso_time(policy.created_ms), "UpdateDate": iso_time(policy.changed_ms)}
    return {"PolicyName": policy.name, "Policy": document, **dates}


async def _list(admin: AdminRequest) -> object:
    await admin.require_for_all("ListPolicies", "GetPolicyVersion")
    policies = [one for one in await _all(admin) if one.account != AWS_ACCOUNT or one.name in OF_MINIO]
    return {policy.name: msgspec.Raw(for_clients(await _document(admin, policy))) for policy in policies}


async def _all(admin: AdminRequest) -> list[ManagedPolicy]:
    policies = [*map(aws_policy, DOCUMENTS), *await admin.entities("policy")]
    return [one for one in policies if isinstance(one, ManagedPolicy)]


async def _named(admin: AdminRequest, name: str) -> ManagedPolicy:
    """Return the account's policy or the built-in policy with this name.

    If there is none, raises Refused: NoSuchPolicy, or AccessDenied if the caller may not read policies.
    """
    is_replaced = name in OF_MINIO and await admin.find("policy", name)
    policy = (None if is_replaced else aws_policy(name)) or (await admin.existing("policy", name)).policy
    assert policy is not None, "GetEntity for a policy must return a policy"
    return policy


async def _document(admin: AdminRequest, policy: ManagedPolicy) -> str:
    if policy.account == AWS_ACCOUNT:
        return DOCUMENTS[policy.name][1]
    return (await admin.read(GetPolicyDocument(_entity(policy)))).document


async def _drop_versions(admin: AdminRequest, policy: ManagedPolicy, *, keep: int) -> None:
    for number in [one.number for one in reversed(policy.versions) if one.number != policy.default][keep:]:
        await delete_version(admin.iam("DeletePolicyVersion", PolicyArn=arn_of(policy), VersionId=f"v{number}"))


def _entity(policy: ManagedPolicy) -> Entity:
    return Entity("policy", policy.account, policy.name)


def _built_in(name: str) -> Refused:
    return Refused("InvalidArgument", f"the policy {name!r} is built in and cannot be changed or removed")


# ---- policy attachments


async def _associate(admin: AdminRequest, *, attached: bool) -> object:
    given = admin.json(Association)
    if bool(given.user) == bool(given.group):
        raise Refused("InvalidArgument", "specify either a user or a group, but not both")
    holder = admin.entity("user" if given.user else "group", given.user or given.group)
    found = await admin.existing(holder.kind, holder.name)
    if attached:
        changed = await _missing(admin, found, given.policies)
    else:
        changed = [policy for policy in found.attached if policy.name in given.policies]
    if not changed:
        await _require_reading(admin, holder)
        raise Refused("AlreadyApplied", "this policy change is already in effect")
    for policy in changed:
        await set_attached(admin, holder, policy, attached=attached)
    names = sorted(policy.name for policy in changed)
    return {"policiesAttached" if attached else "policiesDetached": names, "updatedAt": _now(admin)}


async def _replace_all(admin: AdminRequest) -> None:
    """Handle `mc admin policy set` of older clients, which replaces all policies of a user or group."""
    holder = admin.entity("group" if admin.text("isGroup") == "true" else "user", admin.text("userOrGroup"))
    names = "".join(admin.query.get("policyName", ())).replace(",", " ").split()
    found = await admin.existing(holder.kind, holder.name)
    changed = await _missing(admin, found, names) + [one for one in found.attached if one.name not in names]
    if not changed:
        await _require_reading(admin, holder)
    for policy in changed:
        await set_attached(admin, holder, policy, attached=policy.name in names)


async def _missing(admin: AdminRequest, found: EntityFound, names: list[str]) -> list[ManagedPolicy]:
    policies = [await _named(admin, name) for name in dict.fromkeys(names)]
    return [policy for policy in policies if _entity(policy) not in map(_entity, found.attached)]


async def _require_reading(admin: AdminRequest, holder: Entity) -> None:
    await admin.iam(f"ListAttached{word_for(holder.kind)}Policies").authorize(holder)


async def _entities(admin: AdminRequest) -> object:
    """List the policies of the requested users and groups, and who has the requested policies (by default all
    policies)."""
    await admin.require_for_all("ListEntitiesForPolicy", "ListGroupsForUser")
    users, groups, names = (sorted({*admin.query.get(kind, ())}) for kind in ("user", "group", "policy"))
    of_users = []
    for user in users:
        if found := await admin.find("user", user):
            inherited = await _of_groups(admin, sorted(group.name for group in found.groups))
            if found.attached or inherited:
                of_users.append({"user": user, "policies": policy_names(found) or None, "memberOfMappings": inherited})
    of_policies = [
        {
            "policy": policy.name,
            "users": sorted(one.name for one in holders if isinstance(one, User)) or None,
            "groups": sorted(one.name for one in holders if isinstance(one, Group)) or None,
        }
        for policy in sorted(await _all(admin), key=lambda one: one.name)
        if (policy.name in names or not admin.query) and (holders := await admin.members(_entity(policy)))
    ]
    return {
        "timestamp": _now(admin),
        "userMappings": of_users,
        "groupMappings": await _of_groups(admin, groups),
        "policyMappings": of_policies,
    }


async def _of_groups(admin: AdminRequest, names: list[str]) -> list[object]:
    groups = [await admin.find("group", name) for name in names]
    return [{"group": one.entity.name, "policies": policy_names(one)} for one in groups if one and one.attached]


def _now(admin: AdminRequest) -> str:
    return iso_time(int(admin.parts.iam.now() * 1000))


ROUTES: Routes = {
    "PUT add-canned-policy": Route(_put),
    "DELETE remove-canned-policy": Route(_remove),
    "GET info-canned-policy": Route(_info),
    "GET list-canned-policies": Route(_list),
    "POST idp/builtin/policy/attach": Route(partial(_associate, attached=True), decrypts=True, encrypts=True),
    "POST idp/builtin/policy/detach": Route(partial(_associate, attached=False), decrypts=True, encrypts=True),
    "PUT set-user-or-group-policy": Route(_replace_all),
    "GET idp/builtin/policy-entities": Route(_entities, encrypts=True),
}
