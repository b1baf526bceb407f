"""Instance profiles (IAM: CreateInstanceProfile, AddRoleToInstanceProfile, ...).

Trilith has no EC2 instances, so a profile grants no permissions. Profiles are stored because Ansible by default creates
one with each role, and reads it back.
"""

from functools import partial

from api.protocols.iam.entities import entity_xml
from api.protocols.iam.entities.unsupported import return_empty_list
from api.protocols.iam.entities.users import delete_entity
from api.protocols.iam.protocol.arns import check_entity_path, new_entity_id
from api.protocols.iam.protocol.request import IamRequest, Operations, define_operation, pagination_elements
from api.protocols.iam.protocol.responses import xml_member_list
from api.protocols.s3.protocol.xml import group
from cluster.errors import suppress_refused
from metaraft.protocol.iam.commands import CreateProfile, SetProfileRole
from metaraft.protocol.iam.model import Entity, InstanceProfile, Role
from metaraft.protocol.iam.queries import GetEntity, ListEntities


async def create_profile(request: IamRequest) -> str:
    """Handle the IAM action CreateInstanceProfile."""
    entity, path = request.entity_parameter("profile"), check_entity_path(request.parameters.get("Path", "/"))
    await request.authorize_entity_creation(entity, path)
    profile = InstanceProfile(new_entity_id("profile"), request.account, entity.name, path, tags=request.tags())
    await request.commit(CreateProfile(profile))
    return await _read_profile_xml(request, entity)


async def get_profile(request: IamRequest) -> str:
    """Handle the IAM action GetInstanceProfile."""
    entity = request.entity_parameter("profile")
    await request.authorize(entity)
    return await _read_profile_xml(request, entity)


async def _read_profile_xml(request: IamRequest, entity: Entity) -> str:
    profile = (await request.read(GetEntity(entity))).profile
    assert profile is not None, "GetEntity for an instance profile must return an instance profile"
    return group(
        "InstanceProfile", entity_xml.render_instance_profile(profile, await _find_role(request, profile.role))
    )


async def _find_role(request: IamRequest, name: str) -> Role | None:
    """Return the role with this name, or None if it does not exist."""
    with suppress_refused("NoSuchEntity"):
        return (
            (await request.read_for_authorization(GetEntity(Entity("role", request.account, name)))).role
            if name
            else None
        )
    return None


async def list_profiles(request: IamRequest) -> str:
    """Handle the IAM action ListInstanceProfiles."""
    await request.authorize_arn()
    path = request.parameters.get("PathPrefix", "/")
    found = await request.read(ListEntities("profile", request.account, path, request.marker, request.items_max))
    items = [
        entity_xml.render_instance_profile(profile, await _find_role(request, profile.role))
        for profile in found.profiles
    ]
    return xml_member_list("InstanceProfiles", items) + pagination_elements(found.next_after)


async def list_profiles_for_role(request: IamRequest) -> str:
    """Handle the IAM action ListInstanceProfilesForRole.

    For compatibility with released versions, `RoleName` is optional and the parameters of other list actions are
    accepted.
    """
    if "RoleName" not in request.parameters:
        return await return_empty_list("InstanceProfiles", request)
    entity = request.entity_parameter("role")
    await request.authorize(entity)
    found = await request.read(GetEntity(entity))
    profiles, end = request.paginate(found.profiles, lambda profile: profile.name)
    return (
        xml_member_list(
            "InstanceProfiles", [entity_xml.render_instance_profile(profile, found.role) for profile in profiles]
        )
        + end
    )


async def add_role_to_profile(request: IamRequest) -> None:
    """Handle the IAM action AddRoleToInstanceProfile, which also requires iam:PassRole on the role."""
    entity, role = request.entity_parameter("profile"), request.entity_parameter("role")

    await request.authorize_resource(
        partial(request.read_resource, role, facts={"iam:passedtoservice": "ec2.amazonaws.com"}), "PassRole"
    )
    await request.authorize(entity)
    await request.commit(SetProfileRole(entity, role.name))


async def remove_role_from_profile(request: IamRequest) -> None:
    """Handle the IAM action RemoveRoleFromInstanceProfile."""
    entity, role = request.entity_parameter("profile"), request.entity_parameter("role")
    await request.authorize(entity)
    await request.commit(SetProfileRole(entity, role.name, member=False))


OPERATIONS: Operations = {
    "CreateInstanceProfile": define_operation(create_profile, "InstanceProfileName Path Tags"),
    "GetInstanceProfile": define_operation(get_profile, "InstanceProfileName"),
    "ListInstanceProfiles": define_operation(list_profiles, "PathPrefix Marker MaxItems"),
    "ListInstanceProfilesForRole": define_operation(
        list_profiles_for_role, "RoleName Marker MaxItems UserName ServiceName AssignmentStatus"
    ),
    "AddRoleToInstanceProfile": define_operation(add_role_to_profile, "InstanceProfileName RoleName"),
    "RemoveRoleFromInstanceProfile": define_operation(remove_role_from_profile, "InstanceProfileName RoleName"),
    "DeleteInstanceProfile": define_operation(partial(delete_entity, "profile"), "InstanceProfileName"),
}
