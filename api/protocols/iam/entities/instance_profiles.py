"""Instance profiles (IAM: CreateInstanceProfile, AddRoleToInstanceProfile, ...).

Trilith has no EC2 instances, so a profile grants no permissions. Profiles are stored because Ansible by default creates
one with each role, and reads it back.
"""

from functools import partial

from api.protocols.iam.entities import shown
from api.protocols.iam.entities.absent import list_nothing
from api.protocols.iam.entities.users import delete
from api.protocols.iam.protocol.arns import check_path, new_id
from api.protocols.iam.protocol.request import IamRequest, Operations, more, operation
from api.protocols.iam.protocol.responses import members
from api.protocols.s3.protocol.xml import group
from cluster.errors import suppress_refused
from metaraft.protocol.iam.commands import CreateProfile, SetProfileRole
from metaraft.protocol.iam.model import Entity, InstanceProfile, Role
from metaraft.protocol.iam.queries import GetEntity, ListEntities


async def create_profile(request: IamRequest) -> str:
    """Handle the IAM action CreateInstanceProfile."""
    entity, path = request.entity("profile"), check_path(request.given.get("Path", "/"))
    await request.authorize_new(entity, path)
    profile = InstanceProfile(new_id("profile"), request.account, entity.name, path, tags=request.tags())
    await request.commit(CreateProfile(profile))
    return await _described(request, entity)


async def get_profile(request: IamRequest) -> str:
    """Handle the IAM action GetInstanceProfile."""
    entity = request.entity("profile")
    await request.authorize(entity)
    return await _described(request, entity)


async def _described(request: IamRequest, entity: Entity) -> str:
    profile = (await request.read(GetEntity(entity))).profile
    assert profile is not None, "GetEntity for an instance profile must return an instance profile"
    return group("InstanceProfile", shown.profile(profile, await _role(request, profile.role)))


async def _role(request: IamRequest, name: str) -> Role | None:
    """Return the role with this name, or None if it does not exist."""
    with suppress_refused("NoSuchEntity"):
        return (await request.peek(GetEntity(Entity("role", request.account, name)))).role if name else None
    return None


async def list_profiles(request: IamRequest) -> str:
    """Handle the IAM action ListInstanceProfiles."""
    await request.authorize_arn()
    path = request.given.get("PathPrefix", "/")
    found = await request.read(ListEntities("profile", request.account, path, request.marker, request.items_max))
    items = [shown.profile(profile, await _role(request, profile.role)) for profile in found.profiles]
    return members("InstanceProfiles", items) + more(found.next_after)


async def list_profiles_for_role(request: IamRequest) -> str:
    """Handle the IAM action ListInstanceProfilesForRole.

    For compatibility with released versions, `RoleName` is optional and the parameters of other list actions are
    accepted.
    """
    if "RoleName" not in request.given:
        return await list_nothing("InstanceProfiles", request)
    entity = request.entity("role")
    await request.authorize(entity)
    found = await request.read(GetEntity(entity))
    profiles, end = request.page(found.profiles, lambda profile: profile.name)
    return members("InstanceProfiles", [shown.profile(profile, found.role) for profile in profiles]) + end


async def add_role(request: IamRequest) -> None:
    """Handle the IAM action AddRoleToInstanceProfile, which also requires iam:PassRole on the role."""
    entity, role = request.entity("profile"), request.entity("role")

    await request.decide(
        partial(request.resource, role, facts={"iam:passedtoservice": "ec2.amazonaws.com"}), "PassRole"
    )
    await request.authorize(entity)
    await request.commit(SetProfileRole(entity, role.name))


async def remove_role(request: IamRequest) -> None:
    """Handle the IAM action RemoveRoleFromInstanceProfile."""
    entity, role = request.entity("profile"), request.entity("role")
    await request.authorize(entity)
    await request.commit(SetProfileRole(entity, role.name, member=False))


OPERATIONS: Operations = {
    "CreateInstanceProfile": operation(create_profile, "InstanceProfileName Path Tags"),
    "GetInstanceProfile": operation(get_profile, "InstanceProfileName"),
    "ListInstanceProfiles": operation(list_profiles, "PathPrefix Marker MaxItems"),
    "ListInstanceProfilesForRole": operation(
        list_profiles_for_role, "RoleName Marker MaxItems UserName ServiceName AssignmentStatus"
    ),
    "AddRoleToInstanceProfile": operation(add_role, "InstanceProfileName RoleName"),
    "RemoveRoleFromInstanceProfile": operation(remove_role, "InstanceProfileName RoleName"),
    "DeleteInstanceProfile": operation(partial(delete, "profile"), "InstanceProfileName"),
}
