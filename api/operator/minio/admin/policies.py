"""`mc admin policy`, implemented with IAM's managed policies.

A policy in the account overrides the built-in MinIO policy with the same name. Creating such a policy with `mc` also
gives it to the users and groups that have the built-in policy, in place of that one.
"""

from functools import partial

import msgspec

from api.core.access.policies.document import parse
from api.core.access.policies.minio import strip_dialect_element, validate_minio_policy
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.protocols.iam.entities.aws_policies import DOCUMENTS, MINIO_POLICIES, find_built_in_policy
from api.protocols.iam.entities.identity_policies import attach_policy, detach_policy
from api.protocols.iam.entities.policies import (
    create_policy,
    create_policy_version,
    delete_policy,
    delete_policy_version,
)
from api.protocols.iam.protocol.arns import api_name_of_kind, entity_arn
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused
from metaraft.protocol.iam.model import AWS_ACCOUNT, POLICY_VERSIONS_MAX, Entity, Group, ManagedPolicy, User
from metaraft.protocol.iam.queries import EntityFound, GetPolicyDocument

_MINIO_BUILT_IN_ACTIONS = {
    DOCUMENTS["consoleAdmin"][1]: ("admin:*", "kms:*", "s3:*"),
    DOCUMENTS["diagnostics"][1]: ("admin:Prometheus admin:ServerInfo",),
    DOCUMENTS["readonly"][1]: ("s3:GetBucketLocation s3:GetObject",),
}
"""The actions of each statement as MinIO writes them, for the built-in policies whose Trilith document differs."""


class PolicyAssociation(msgspec.Struct):
    policies: list[str]
    user: str = ""
    group: str = ""


def to_minio_policy_document(document: str) -> str:
    """Convert a stored policy document to the form that MinIO's clients expect."""
    if document not in _MINIO_BUILT_IN_ACTIONS:
        return strip_dialect_element(document)
    statements = [
        {"Effect": "Allow", "Action": actions.split()} | ({"Resource": ["arn:aws:s3:::*"]} if "s3:" in actions else {})
        for actions in _MINIO_BUILT_IN_ACTIONS[document]
    ]
    return msgspec.json.encode({"Version": "2012-10-17", "Statement": statements}).decode()


def policy_names(found: EntityFound) -> list[str]:
    """Return the sorted names of the managed policies that are attached to a user or group."""
    return sorted(policy.name for policy in found.attached)


async def set_policy_attached(admin: AdminRequest, holder: Entity, policy: ManagedPolicy, *, attached: bool) -> None:
    """Attach a managed policy to a user or group (`holder`), or detach it."""
    handler, verb = (attach_policy, "Attach") if attached else (detach_policy, "Detach")
    kind = api_name_of_kind(holder.kind)
    given = {f"{kind}Name": holder.name, "PolicyArn": entity_arn(policy)}
    await handler(holder.kind, admin.iam_request(f"{verb}{kind}Policy", **given))


# ---- policy documents


async def _put_policy(admin: AdminRequest) -> None:
    name, document = (
        admin.required_parameter("name"),
        parse(validate_minio_policy(admin.body), "identity").text,
    )
    if name in DOCUMENTS and name not in MINIO_POLICIES:
        raise _built_in_policy_error(name)
    if await admin.find_entity("policy", name) is None:
        await create_policy(admin.iam_request("CreatePolicy", PolicyName=name, PolicyDocument=document))
    else:
        await admin.iam_request("CreatePolicyVersion").authorize(admin.entity("policy", name))
    policy = await _resolve_policy(admin, name)
    if await _read_policy_document(admin, policy) != document:
        await _delete_old_policy_versions(admin, policy, keep=POLICY_VERSIONS_MAX - 2)
        given = {"PolicyArn": entity_arn(policy), "PolicyDocument": document, "SetAsDefault": "true"}
        await create_policy_version(admin.iam_request("CreatePolicyVersion", **given))
    if (replaced := find_built_in_policy(name)) is not None:
        for member in await admin.list_entity_members(_policy_entity(replaced)):
            holder = admin.entity("user" if isinstance(member, User) else "group", member.name)
            await set_policy_attached(admin, holder, policy, attached=True)
            await set_policy_attached(admin, holder, replaced, attached=False)


async def _remove_policy(admin: AdminRequest) -> None:
    """Handle `mc admin policy remove`. As in MinIO, removing a policy that does not exist succeeds."""
    name = admin.required_parameter("name")
    await admin.iam_request("DeletePolicy").authorize(admin.entity("policy", name))
    found = await admin.find_entity("policy", name)
    if found and (policy := found.policy):
        if policy.attachments or policy.boundaries:
            raise Refused("PolicyInUse", f"the policy {name!r} is in use; detach it first")
        await _delete_old_policy_versions(admin, policy, keep=0)
        await delete_policy(admin.iam_request("DeletePolicy", PolicyArn=entity_arn(policy)))
    elif name in DOCUMENTS:
        raise _built_in_policy_error(name)


async def _get_policy_info(admin: AdminRequest) -> object:
    policy = await _resolve_policy(admin, admin.required_parameter("name"))
    await admin.iam_request("GetPolicyVersion").authorize(_policy_entity(policy))
    document = msgspec.Raw(to_minio_policy_document(await _read_policy_document(admin, policy)))
    if "v" not in admin.query:
        return document
    dates = {"CreateDate": iso_time(policy.created_ms), "UpdateDate": iso_time(policy.changed_ms)}
    return {"PolicyName": policy.name, "Policy": document, **dates}


async def _list_policies(admin: AdminRequest) -> object:
    await admin.authorize_on_all_entities("ListPolicies", "GetPolicyVersion")
    policies = [one for one in await _all_policies(admin) if one.account != AWS_ACCOUNT or one.name in MINIO_POLICIES]
    return {
        policy.name: msgspec.Raw(to_minio_policy_document(await _read_policy_document(admin, policy)))
        for policy in policies
    }


async def _all_policies(admin: AdminRequest) -> list[ManagedPolicy]:
    policies = [*map(find_built_in_policy, DOCUMENTS), *await admin.list_entities("policy")]
    return [one for one in policies if isinstance(one, ManagedPolicy)]


async def _resolve_policy(admin: AdminRequest, name: str) -> ManagedPolicy:
    """Return the account's policy or the built-in policy with this name.

    If there is none, raises Refused: NoSuchPolicy, or AccessDenied if the caller may not read policies.
    """
    is_replaced = name in MINIO_POLICIES and await admin.find_entity("policy", name)
    policy = (None if is_replaced else find_built_in_policy(name)) or (
        await admin.require_entity("policy", name)
    ).policy
    assert policy is not None, "GetEntity for a policy must return a policy"
    return policy


async def _read_policy_document(admin: AdminRequest, policy: ManagedPolicy) -> str:
    if policy.account == AWS_ACCOUNT:
        return DOCUMENTS[policy.name][1]
    return (await admin.read(GetPolicyDocument(_policy_entity(policy)))).document


async def _delete_old_policy_versions(admin: AdminRequest, policy: ManagedPolicy, *, keep: int) -> None:
    for number in [one.number for one in reversed(policy.versions) if one.number != policy.default][keep:]:
        await delete_policy_version(
            admin.iam_request("DeletePolicyVersion", PolicyArn=entity_arn(policy), VersionId=f"v{number}")
        )


def _policy_entity(policy: ManagedPolicy) -> Entity:
    return Entity("policy", policy.account, policy.name)


def _built_in_policy_error(name: str) -> Refused:
    return Refused("InvalidArgument", f"the policy {name!r} is built in and cannot be changed or removed")


# ---- policy attachments


async def _attach_or_detach_policies(admin: AdminRequest, *, attached: bool) -> object:
    given = admin.decode_body(PolicyAssociation)
    if bool(given.user) == bool(given.group):
        raise Refused("InvalidArgument", "specify either a user or a group, but not both")
    holder = admin.entity("user" if given.user else "group", given.user or given.group)
    found = await admin.require_entity(holder.kind, holder.name)
    if attached:
        changed = await _policies_to_attach(admin, found, given.policies)
    else:
        changed = [policy for policy in found.attached if policy.name in given.policies]
    if not changed:
        await _authorize_listing_policies(admin, holder)
        raise Refused("AlreadyApplied", "this policy change is already in effect")
    for policy in changed:
        await set_policy_attached(admin, holder, policy, attached=attached)
    names = sorted(policy.name for policy in changed)
    return {"policiesAttached" if attached else "policiesDetached": names, "updatedAt": _now_iso(admin)}


async def _replace_policies(admin: AdminRequest) -> None:
    """Handle `mc admin policy set` of older clients, which replaces all policies of a user or group."""
    holder = admin.entity(
        "group" if admin.required_parameter("isGroup") == "true" else "user", admin.required_parameter("userOrGroup")
    )
    names = "".join(admin.query.get("policyName", ())).replace(",", " ").split()
    found = await admin.require_entity(holder.kind, holder.name)
    changed = await _policies_to_attach(admin, found, names) + [one for one in found.attached if one.name not in names]
    if not changed:
        await _authorize_listing_policies(admin, holder)
    for policy in changed:
        await set_policy_attached(admin, holder, policy, attached=policy.name in names)


async def _policies_to_attach(admin: AdminRequest, found: EntityFound, names: list[str]) -> list[ManagedPolicy]:
    policies = [await _resolve_policy(admin, name) for name in dict.fromkeys(names)]
    return [policy for policy in policies if _policy_entity(policy) not in map(_policy_entity, found.attached)]


async def _authorize_listing_policies(admin: AdminRequest, holder: Entity) -> None:
    await admin.iam_request(f"ListAttached{api_name_of_kind(holder.kind)}Policies").authorize(holder)


async def _list_policy_entities(admin: AdminRequest) -> object:
    """List the policies of the requested users and groups, and who has the requested policies (by default all
    policies)."""
    await admin.authorize_on_all_entities("ListEntitiesForPolicy", "ListGroupsForUser")
    users, groups, names = (sorted({*admin.query.get(kind, ())}) for kind in ("user", "group", "policy"))
    of_users = []
    for user in users:
        if found := await admin.find_entity("user", user):
            inherited = await _group_policy_mappings(admin, sorted(group.name for group in found.groups))
            if found.attached or inherited:
                of_users.append({"user": user, "policies": policy_names(found) or None, "memberOfMappings": inherited})
    of_policies = [
        {
            "policy": policy.name,
            "users": sorted(one.name for one in holders if isinstance(one, User)) or None,
            "groups": sorted(one.name for one in holders if isinstance(one, Group)) or None,
        }
        for policy in sorted(await _all_policies(admin), key=lambda one: one.name)
        if (policy.name in names or not admin.query)
        and (holders := await admin.list_entity_members(_policy_entity(policy)))
    ]
    return {
        "timestamp": _now_iso(admin),
        "userMappings": of_users,
        "groupMappings": await _group_policy_mappings(admin, groups),
        "policyMappings": of_policies,
    }


async def _group_policy_mappings(admin: AdminRequest, names: list[str]) -> list[object]:
    groups = [await admin.find_entity("group", name) for name in names]
    return [{"group": one.entity.name, "policies": policy_names(one)} for one in groups if one and one.attached]


def _now_iso(admin: AdminRequest) -> str:
    return iso_time(int(admin.parts.iam.now() * 1000))


ROUTES: Routes = {
    "PUT add-canned-policy": Route(_put_policy),
    "DELETE remove-canned-policy": Route(_remove_policy),
    "GET info-canned-policy": Route(_get_policy_info),
    "GET list-canned-policies": Route(_list_policies),
    "POST idp/builtin/policy/attach": Route(
        partial(_attach_or_detach_policies, attached=True), decrypts=True, encrypts=True
    ),
    "POST idp/builtin/policy/detach": Route(
        partial(_attach_or_detach_policies, attached=False), decrypts=True, encrypts=True
    ),
    "PUT set-user-or-group-policy": Route(_replace_policies),
    "GET idp/builtin/policy-entities": Route(_list_policy_entities, encrypts=True),
}
