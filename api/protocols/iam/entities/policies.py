"""Managed policies and their versions (IAM: CreatePolicy, CreatePolicyVersion, ListEntitiesForPolicy, ...)."""

import re
from collections.abc import Sequence

from api.core.access.identities import compiled
from api.core.access.policies.document import Policy
from api.protocols.iam.entities import shown
from api.protocols.iam.entities.aws_policies import DOCUMENTS, aws_policy, own_policy, read_policy, replaces_built_in
from api.protocols.iam.protocol.arns import check_name, check_path, invalid, new_id, parse_policy_arn
from api.protocols.iam.protocol.permissions import freed_by
from api.protocols.iam.protocol.request import IamRequest, Operations, more, operation
from api.protocols.iam.protocol.responses import members
from api.protocols.s3.protocol.xml import element, group
from cluster.errors import Refused
from metaraft.protocol.iam.commands import ChangePolicyVersion, CreatePolicy, CreatePolicyVersion, DeleteEntity
from metaraft.protocol.iam.model import AWS_ACCOUNT, Entity, ManagedPolicy
from metaraft.protocol.iam.queries import EntityFound, GetPolicyDocument, ListEntities, ListMembers

_VERSION = re.compile(r"v([1-9][0-9]{0,8})")
_AWS_MARKER = ":"
"""The prefix of a pagination marker that points into the built-in policies, which are listed after the account's
own."""

_KINDS = ("User", "Group", "Role")


async def create_policy(request: IamRequest) -> str:
    """Handle the IAM action CreatePolicy."""
    name = check_name("PolicyName", request.text("PolicyName"), "policy")
    path, document = check_path(request.given.get("Path", "/")), await request.policy("PolicyDocument")
    given = [document] if replaces_built_in(name) else []  # may later be attached instead of the built-in policy
    await request.authorize_new(Entity("policy", request.account, name), path, given)
    description, tags = request.given.get("Description", ""), request.tags()
    policy = ManagedPolicy(new_id("policy"), request.account, name, path, description, tags=tags)
    await request.commit(CreatePolicy(policy, document.text))
    return group("Policy", shown.policy(await read_policy(request, Entity("policy", request.account, name))))


async def get_policy(request: IamRequest) -> str:
    """Handle the IAM action GetPolicy."""
    policy = parse_policy_arn(request.text("PolicyArn"), request.account)
    await request.authorize(policy)
    return group("Policy", shown.policy(await read_policy(request, policy)))


async def list_policies(request: IamRequest) -> str:
    """Handle the IAM action ListPolicies. The account's own policies come first, then the built-in policies."""
    scope, path = request.given.get("Scope", "All"), request.given.get("PathPrefix", "/")
    usage, most = request.given.get("PolicyUsageFilter"), request.items_max
    if scope not in ("All", "AWS", "Local"):
        raise invalid(f"Scope is {scope[:40]!r}; it must be All, AWS or Local")
    await request.authorize_arn()
    found: list[ManagedPolicy] = []
    marker = request.marker
    if scope != "AWS" and not marker.startswith(_AWS_MARKER):
        page = await request.read(ListEntities("policy", request.account, path, marker, most))
        found += page.policies
        if page.next_after is not None:
            return _policies(request, found, usage) + more(page.next_after)
    left = (
        [] if scope == "Local" or path != "/" else [name for name in sorted(DOCUMENTS) if _AWS_MARKER + name > marker]
    )
    if request.flag("OnlyAttached"):
        left = []
    names = left[: most - len(found)]
    found += [policy for name in names if (policy := aws_policy(name)) is not None]
    last = names[-1] if names else marker.removeprefix(_AWS_MARKER)
    return _policies(request, found, usage) + more(_AWS_MARKER + last if len(names) < len(left) else None)


def _policies(request: IamRequest, found: list[ManagedPolicy], usage: str | None) -> str:
    if request.flag("OnlyAttached"):
        found = [policy for policy in found if policy.attachments]
    if usage == "PermissionsBoundary":
        found = [policy for policy in found if policy.boundaries]
    return members("Policies", list(map(shown.policy, found)))


async def delete_policy(request: IamRequest) -> None:
    """Handle the IAM action DeletePolicy."""
    policy = own_policy(request)
    await request.authorize(policy)
    await request.commit(DeleteEntity(policy))


async def list_entities_for_policy(request: IamRequest) -> str:
    """Handle the IAM action ListEntitiesForPolicy. Only entities in the caller's account are listed."""
    policy = parse_policy_arn(request.text("PolicyArn"), request.account)
    wanted = request.given.get("EntityFilter", "")
    if wanted not in ("", *_KINDS):
        raise invalid(f"EntityFilter is {wanted[:40]!r}; it must be one of {', '.join(_KINDS)}")
    await request.authorize(policy)
    boundaries = request.given.get("PolicyUsageFilter") == "PermissionsBoundary"
    query = ListMembers(policy, boundaries, request.marker, request.items_max)
    try:
        found = await request.read(query)
    except Refused as error:
        if error.code != "NoSuchEntity" or policy.account != AWS_ACCOUNT or policy.name not in DOCUMENTS:
            raise
        # A built-in policy that was never attached.
        return "".join(members(f"Policy{kind}s", []) for kind in _KINDS) + more(None)
    used = {
        "User": [(one.name, one.canonical_id) for one in found.users if one.account == request.account],
        "Group": [(one.name, one.group_id) for one in found.groups if one.account == request.account],
        "Role": [(one.name, one.role_id) for one in found.roles if one.account == request.account],
    }
    listed = [
        members(
            f"Policy{kind}s",
            [element(f"{kind}Name", name) + element(f"{kind}Id", each) for name, each in used[kind]]
            if wanted in ("", kind)
            else [],
        )
        for kind in _KINDS
    ]
    return "".join(listed) + more(found.next_after)


# ---- versions


async def create_version(request: IamRequest) -> str:
    """Handle the IAM action CreatePolicyVersion."""
    policy, document = own_policy(request), await request.policy("PolicyDocument")
    default = request.flag("SetAsDefault")

    async def given(_found: EntityFound) -> Sequence[Policy]:
        return await _replacing(request, policy, document) if default else ()

    await request.authorize(policy, given)
    await request.commit(CreatePolicyVersion(policy, document.text, default))
    found = await read_policy(request, policy)
    return group("PolicyVersion", shown.version(found, found.versions[-1]))


async def _replacing(request: IamRequest, policy: Entity, document: Policy) -> list[Policy]:
    """Return the permissions that the users of a policy may gain when `document` becomes its default version."""
    former = compiled((await request.peek(GetPolicyDocument(policy))).document, "identity")
    return [document, *freed_by(former)]


async def set_default_version(request: IamRequest) -> None:
    """Handle the IAM action SetDefaultPolicyVersion."""
    policy, number = own_policy(request), _number(request)

    async def given(_found: EntityFound) -> Sequence[Policy]:
        stored = await request.peek(GetPolicyDocument(policy, number=number))
        return await _replacing(request, policy, compiled(stored.document, "identity"))

    await request.authorize(policy, given)
    await request.commit(ChangePolicyVersion(policy, number))


async def delete_version(request: IamRequest) -> None:
    """Handle the IAM action DeletePolicyVersion."""
    policy, number = own_policy(request), _number(request)
    await request.authorize(policy)
    await request.commit(ChangePolicyVersion(policy, number, delete=True))


async def get_version(request: IamRequest) -> str:
    """Handle the IAM action GetPolicyVersion."""
    policy, number = parse_policy_arn(request.text("PolicyArn"), request.account), _number(request)
    await request.authorize(policy)
    found = await read_policy(request, policy)
    version = next((version for version in found.versions if version.number == number), None)
    if version is None:
        raise Refused("NoSuchEntity", f"Policy {found.name} version v{number} does not exist.")
    if policy.account == AWS_ACCOUNT:
        document = DOCUMENTS[policy.name][1]
    else:
        document = (await request.read(GetPolicyDocument(policy, number=number))).document
    return group("PolicyVersion", shown.version(found, version, document))


async def list_versions(request: IamRequest) -> str:
    """Handle the IAM action ListPolicyVersions."""
    policy = parse_policy_arn(request.text("PolicyArn"), request.account)
    await request.authorize(policy)
    found = await read_policy(request, policy)
    versions = [shown.version(found, version) for version in reversed(found.versions)]
    return members("Versions", versions) + more(None)  # no pagination: a policy has at most 5 versions


def _number(request: IamRequest) -> int:
    text = request.text("VersionId")
    found = _VERSION.fullmatch(text)
    if found is None:
        raise invalid(f"VersionId is {text[:40]!r}; it must be the letter v followed by a number, such as v1")
    return int(found[1])


_PAGE = "Marker MaxItems"

OPERATIONS: Operations = {
    "CreatePolicy": operation(create_policy, "PolicyName Path PolicyDocument Description Tags"),
    "GetPolicy": operation(get_policy, "PolicyArn"),
    "ListPolicies": operation(list_policies, f"Scope OnlyAttached PathPrefix PolicyUsageFilter {_PAGE}"),
    "DeletePolicy": operation(delete_policy, "PolicyArn"),
    "ListEntitiesForPolicy": operation(
        list_entities_for_policy, f"PolicyArn EntityFilter PathPrefix PolicyUsageFilter {_PAGE}"
    ),
    "CreatePolicyVersion": operation(create_version, "PolicyArn PolicyDocument SetAsDefault"),
    "SetDefaultPolicyVersion": operation(set_default_version, "PolicyArn VersionId"),
    "DeletePolicyVersion": operation(delete_version, "PolicyArn VersionId"),
    "GetPolicyVersion": operation(get_version, "PolicyArn VersionId"),
    "ListPolicyVersions": operation(list_versions, f"PolicyArn {_PAGE}"),
}
