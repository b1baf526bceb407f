"""Managed policies and their versions (IAM: CreatePolicy, CreatePolicyVersion, ListEntitiesForPolicy, ...)."""

import re
from collections.abc import Sequence

from api.core.access.identities import compile_stored_policy
from api.core.access.policies.document import Policy
from api.protocols.iam.entities import entity_xml
from api.protocols.iam.entities.aws_policies import (
    DOCUMENTS,
    find_built_in_policy,
    overrides_built_in_policy,
    read_policy,
    require_modifiable_policy,
)
from api.protocols.iam.protocol.arns import (
    check_entity_name,
    check_entity_path,
    new_entity_id,
    parse_policy_arn,
    validation_error,
)
from api.protocols.iam.protocol.permissions import permissions_gained_without_policies
from api.protocols.iam.protocol.request import IamRequest, Operations, define_operation, pagination_elements
from api.protocols.iam.protocol.responses import xml_member_list
from api.protocols.s3.protocol.xml import element, group
from cluster.errors import Refused
from metaraft.protocol.iam.commands import ChangePolicyVersion, CreatePolicy, CreatePolicyVersion, DeleteEntity
from metaraft.protocol.iam.model import AWS_ACCOUNT, Entity, ManagedPolicy
from metaraft.protocol.iam.queries import EntityFound, GetPolicyDocument, ListEntities, ListEntityMembers

_VERSION = re.compile(r"v([1-9][0-9]{0,8})")
_BUILT_IN_MARKER_PREFIX = ":"
"""The prefix of a pagination marker that points into the built-in policies, which are listed after the account's
own."""

_KINDS = ("User", "Group", "Role")


async def create_policy(request: IamRequest) -> str:
    """Handle the IAM action CreatePolicy."""
    name = check_entity_name("PolicyName", request.required_parameter("PolicyName"), "policy")
    path, document = (
        check_entity_path(request.parameters.get("Path", "/")),
        request.policy_parameter("PolicyDocument"),
    )
    # The new policy may later be attached instead of the built-in policy of the same name.
    given = [document] if overrides_built_in_policy(name) else []
    await request.authorize_entity_creation(Entity("policy", request.account, name), path, given)
    description, tags = request.parameters.get("Description", ""), request.tags()
    policy = ManagedPolicy(new_entity_id("policy"), request.account, name, path, description, tags=tags)
    await request.commit(CreatePolicy(policy, document.text))
    return group(
        "Policy", entity_xml.render_policy(await read_policy(request, Entity("policy", request.account, name)))
    )


async def get_policy(request: IamRequest) -> str:
    """Handle the IAM action GetPolicy."""
    policy = parse_policy_arn(request.required_parameter("PolicyArn"), request.account)
    await request.authorize(policy)
    return group("Policy", entity_xml.render_policy(await read_policy(request, policy)))


async def list_policies(request: IamRequest) -> str:
    """Handle the IAM action ListPolicies. The account's own policies come first, then the built-in policies."""
    scope, path = request.parameters.get("Scope", "All"), request.parameters.get("PathPrefix", "/")
    usage, most = request.parameters.get("PolicyUsageFilter"), request.items_max
    if scope not in ("All", "AWS", "Local"):
        raise validation_error(f"Scope is {scope[:40]!r}; it must be All, AWS or Local")
    await request.authorize_arn()
    found: list[ManagedPolicy] = []
    marker = request.marker
    if scope != "AWS" and not marker.startswith(_BUILT_IN_MARKER_PREFIX):
        page = await request.read(ListEntities("policy", request.account, path, marker, most))
        found += page.policies
        if page.next_after is not None:
            return _render_filtered_policies(request, found, usage) + pagination_elements(page.next_after)
    left = (
        []
        if scope == "Local" or path != "/"
        else [name for name in sorted(DOCUMENTS) if _BUILT_IN_MARKER_PREFIX + name > marker]
    )
    if request.bool_parameter("OnlyAttached"):
        left = []
    names = left[: most - len(found)]
    found += [policy for name in names if (policy := find_built_in_policy(name)) is not None]
    last = names[-1] if names else marker.removeprefix(_BUILT_IN_MARKER_PREFIX)
    return _render_filtered_policies(request, found, usage) + pagination_elements(
        _BUILT_IN_MARKER_PREFIX + last if len(names) < len(left) else None
    )


def _render_filtered_policies(request: IamRequest, found: list[ManagedPolicy], usage: str | None) -> str:
    if request.bool_parameter("OnlyAttached"):
        found = [policy for policy in found if policy.attachments]
    if usage == "PermissionsBoundary":
        found = [policy for policy in found if policy.boundaries]
    return xml_member_list("Policies", list(map(entity_xml.render_policy, found)))


async def delete_policy(request: IamRequest) -> None:
    """Handle the IAM action DeletePolicy."""
    policy = require_modifiable_policy(request)
    await request.authorize(policy)
    await request.commit(DeleteEntity(policy))


async def list_entities_for_policy(request: IamRequest) -> str:
    """Handle the IAM action ListEntitiesForPolicy. Only entities in the caller's account are listed."""
    policy = parse_policy_arn(request.required_parameter("PolicyArn"), request.account)
    wanted = request.parameters.get("EntityFilter", "")
    if wanted not in ("", *_KINDS):
        raise validation_error(f"EntityFilter is {wanted[:40]!r}; it must be one of {', '.join(_KINDS)}")
    await request.authorize(policy)
    boundaries = request.parameters.get("PolicyUsageFilter") == "PermissionsBoundary"
    query = ListEntityMembers(policy, boundaries, request.marker, request.items_max)
    try:
        found = await request.read(query)
    except Refused as error:
        if error.code != "NoSuchEntity" or policy.account != AWS_ACCOUNT or policy.name not in DOCUMENTS:
            raise
        # The policy is built in and was never attached, so all lists are empty.
        return "".join(xml_member_list(f"Policy{kind}s", []) for kind in _KINDS) + pagination_elements(None)
    used = {
        "User": [(one.name, one.canonical_id) for one in found.users if one.account == request.account],
        "Group": [(one.name, one.group_id) for one in found.groups if one.account == request.account],
        "Role": [(one.name, one.role_id) for one in found.roles if one.account == request.account],
    }
    listed = [
        xml_member_list(
            f"Policy{kind}s",
            [element(f"{kind}Name", name) + element(f"{kind}Id", each) for name, each in used[kind]]
            if wanted in ("", kind)
            else [],
        )
        for kind in _KINDS
    ]
    return "".join(listed) + pagination_elements(found.next_after)


# ---- versions


async def create_policy_version(request: IamRequest) -> str:
    """Handle the IAM action CreatePolicyVersion."""
    policy, document = require_modifiable_policy(request), request.policy_parameter("PolicyDocument")
    default = request.bool_parameter("SetAsDefault")

    async def granted_policies(_found: EntityFound) -> Sequence[Policy]:
        return await _permissions_granted_by_new_default_version(request, policy, document) if default else ()

    await request.authorize(policy, granted_policies)
    await request.commit(CreatePolicyVersion(policy, document.text, default))
    found = await read_policy(request, policy)
    return group("PolicyVersion", entity_xml.render_policy_version(found, found.versions[-1]))


async def _permissions_granted_by_new_default_version(
    request: IamRequest, policy: Entity, document: Policy
) -> list[Policy]:
    """Return the permissions that the users of a policy may gain when `document` becomes its default version."""
    previous = compile_stored_policy(
        (await request.read_for_authorization(GetPolicyDocument(policy))).document, "identity"
    )
    return [document, *permissions_gained_without_policies(previous)]


async def set_default_version(request: IamRequest) -> None:
    """Handle the IAM action SetDefaultPolicyVersion."""
    policy, number = require_modifiable_policy(request), _parse_version_number(request)

    async def granted_policies(_found: EntityFound) -> Sequence[Policy]:
        stored = await request.read_for_authorization(GetPolicyDocument(policy, number=number))
        return await _permissions_granted_by_new_default_version(
            request, policy, compile_stored_policy(stored.document, "identity")
        )

    await request.authorize(policy, granted_policies)
    await request.commit(ChangePolicyVersion(policy, number))


async def delete_policy_version(request: IamRequest) -> None:
    """Handle the IAM action DeletePolicyVersion."""
    policy, number = require_modifiable_policy(request), _parse_version_number(request)
    await request.authorize(policy)
    await request.commit(ChangePolicyVersion(policy, number, delete=True))


async def get_policy_version(request: IamRequest) -> str:
    """Handle the IAM action GetPolicyVersion."""
    policy, number = (
        parse_policy_arn(request.required_parameter("PolicyArn"), request.account),
        _parse_version_number(request),
    )
    await request.authorize(policy)
    found = await read_policy(request, policy)
    version = next((version for version in found.versions if version.number == number), None)
    if version is None:
        raise Refused("NoSuchEntity", f"Policy {found.name} version v{number} does not exist.")
    if policy.account == AWS_ACCOUNT:
        document = DOCUMENTS[policy.name][1]
    else:
        document = (await request.read(GetPolicyDocument(policy, number=number))).document
    return group("PolicyVersion", entity_xml.render_policy_version(found, version, document))


async def list_policy_versions(request: IamRequest) -> str:
    """Handle the IAM action ListPolicyVersions."""
    policy = parse_policy_arn(request.required_parameter("PolicyArn"), request.account)
    await request.authorize(policy)
    found = await read_policy(request, policy)
    versions = [entity_xml.render_policy_version(found, version) for version in reversed(found.versions)]
    # No pagination: a policy has at most 5 versions.
    return xml_member_list("Versions", versions) + pagination_elements(None)


def _parse_version_number(request: IamRequest) -> int:
    text = request.required_parameter("VersionId")
    found = _VERSION.fullmatch(text)
    if found is None:
        raise validation_error(f"VersionId is {text[:40]!r}; it must be the letter v followed by a number, such as v1")
    return int(found[1])


_PAGE_PARAMETERS = "Marker MaxItems"

OPERATIONS: Operations = {
    "CreatePolicy": define_operation(create_policy, "PolicyName Path PolicyDocument Description Tags"),
    "GetPolicy": define_operation(get_policy, "PolicyArn"),
    "ListPolicies": define_operation(
        list_policies, f"Scope OnlyAttached PathPrefix PolicyUsageFilter {_PAGE_PARAMETERS}"
    ),
    "DeletePolicy": define_operation(delete_policy, "PolicyArn"),
    "ListEntitiesForPolicy": define_operation(
        list_entities_for_policy, f"PolicyArn EntityFilter PathPrefix PolicyUsageFilter {_PAGE_PARAMETERS}"
    ),
    "CreatePolicyVersion": define_operation(create_policy_version, "PolicyArn PolicyDocument SetAsDefault"),
    "SetDefaultPolicyVersion": define_operation(set_default_version, "PolicyArn VersionId"),
    "DeletePolicyVersion": define_operation(delete_policy_version, "PolicyArn VersionId"),
    "GetPolicyVersion": define_operation(get_policy_version, "PolicyArn VersionId"),
    "ListPolicyVersions": define_operation(list_policy_versions, f"PolicyArn {_PAGE_PARAMETERS}"),
}
