"""Reads the policies that apply to a user, whether or not the user has an access key."""

from api.core.access.call import Call
from api.core.operations.commits import read
from metaraft.protocol.client import Metadata
from metaraft.protocol.iam.model import AccessKey, Entity, ManagedPolicy, User
from metaraft.protocol.iam.queries import AppliedPolicy, EntityFound, GetEntity, GetPolicyDocument, IdentityFound


async def read_identity_without_key(meta: Metadata, user: User, call: Call) -> IdentityFound:
    """Return the user and all policies that apply to it, in the form of a `GetIdentity` result.

    `GetIdentity` needs an access key, so this reads the policies one by one. Raises Refused (NoSuchEntity) if the user
    or one of its policies has just been removed.
    """
    entity = Entity("user", user.account, user.name)
    found = await read(meta, GetEntity(entity), call)
    policies = await _read_entity_policies(meta, entity, found, call)
    for group in found.groups:
        source = Entity("group", group.account, group.name)
        policies += await _read_entity_policies(meta, source, await read(meta, GetEntity(source), call), call)
    boundary = None if found.boundary is None else await _read_managed_policy(meta, entity, found.boundary, call)
    return IdentityFound(AccessKey("", user.name, b""), user, tuple(policies), boundary, 0)


async def _read_entity_policies(meta: Metadata, source: Entity, found: EntityFound, call: Call) -> list[AppliedPolicy]:
    inline = [
        AppliedPolicy(name, (await read(meta, GetPolicyDocument(source, name), call)).document, source)
        for name in found.inline
    ]
    return inline + [await _read_managed_policy(meta, source, policy, call) for policy in found.attached]


async def _read_managed_policy(meta: Metadata, source: Entity, policy: ManagedPolicy, call: Call) -> AppliedPolicy:
    managed = Entity("policy", policy.account, policy.name)
    found = await read(meta, GetPolicyDocument(managed), call)
    return AppliedPolicy(policy.name, found.document, source, managed)
