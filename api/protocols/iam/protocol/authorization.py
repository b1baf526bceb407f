"""Decides who may do what in IAM.

Each action is decided by the policies in force, for the ARN of the entity that it is about, and in the caller's own
account alone. What gives permissions to somebody is refused if the caller does not have them itself (`rights`), unless
it was delegated within a permissions boundary. The call's reads and commits confirm a decision, as for buckets
(`api.core.access.authorization_state`).
"""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from api.core.access.call import Call
from api.core.access.identities import compiled
from api.core.access.keyring import Keyring
from api.core.access.policies.decision import Caller, decide
from api.core.access.policies.document import EVERYTHING, Policy
from api.core.access.principal import Facts, Principal
from api.protocols.iam.protocol.own_keys import with_own_keys
from api.protocols.iam.protocol.permissions import exceeds
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.iam.changes import EVERY_SUBJECT, Subject, entity_subject, key_subject
from metaraft.protocol.iam.model import Entity
from metaraft.protocol.iam.queries import (
    AccessKeysFound,
    EntityFound,
    GetEntity,
    GetIdentity,
    GetPolicyDocument,
    IdentityFound,
    ListAccessKeys,
)

BOUNDARY = "iam:permissionsboundary"
"""The condition key for the boundary that a request sets. Without one, it has the target's present boundary."""


@dataclass(frozen=True, slots=True)
class Resource:
    """What an action is about: its ARN, and the condition keys that it has. `given`: policies whose permissions
    somebody gets by the action."""

    arn: str
    facts: Facts
    given: Iterable[Policy] = ()


type FindResource = Callable[[], Awaitable[Resource]]
"""Reads the resource as it is now, with `Gate.read`. Raises Refused if there is none."""


class Gate:
    """Decides by the rules in force."""

    def __init__(self, meta: AccessMetadata, keyring: Keyring, *, like_minio: bool = False) -> None:
        self.like_minio = like_minio
        self._meta = meta
        self._keyring = keyring

    async def require(self, action: str, find: FindResource, call: Call, facts: Facts) -> None:
        """Raises Refused (AccessDenied, InvalidCredentials, and what `find` raises), Unavailable."""

        async def decide_again(call: Call) -> int:
            while True:
                revision = self._meta.access_revision
                principal = await self.caller(call)
                caller = with_own_keys(principal, facts) if self.like_minio else principal.caller
                resource = await find()
                if call.authority.is_unchanged(self._meta, revision):
                    _require(caller, action, resource, facts, call)
                    return revision

        revision = await decide_again(call)
        call.authority.add(self._meta, decide_again, revision)

    async def caller(self, call: Call) -> Principal:
        """The principal of a call, with its policies as they are now. Raises Refused (InvalidCredentials)."""
        found = await self._keyring.in_force(call.principal, deadline=call.deadline, trace_id=call.trace_id, fresh=True)
        call.authority.subjects.update(found.subjects)
        return found

    async def read[A](self, query: Query[A], call: Call) -> A:
        """Run a query for a decision, which then rests on the result or on its absence."""
        subjects = call.authority.subjects
        subjects.add(_subject_of(query))
        found = await call.read(self._meta, query)
        match found:
            case IdentityFound():
                subjects.update(found.subjects)
            case EntityFound():
                linked = [Entity("group", one.account, one.name) for one in found.groups]
                linked += [Entity("policy", one.account, one.name) for one in (*found.attached, found.boundary) if one]
                subjects.update(map(entity_subject, linked))
            case AccessKeysFound():
                subjects.update(key_subject(key.access_key) for key in found.keys)
        return found

    async def policies_of(self, entity: Entity, call: Call) -> list[Policy]:
        """All policies that allow something to a user, group or role. Its permissions boundary is not considered."""

        async def document(of: Entity, inline: str = "") -> Policy:
            found = await self.read(GetPolicyDocument(of, inline), call)
            return compiled(found.document, "identity")

        found = await self.read(GetEntity(entity), call)
        if found.user is not None and not found.user.account:
            return [EVERYTHING]
        policies = [await document(Entity("policy", policy.account, policy.name)) for policy in found.attached]
        policies += [await document(entity, name) for name in found.inline]
        for group in found.groups:
            policies += await self.policies_of(Entity("group", group.account, group.name), call)
        return policies


def _subject_of(query: object) -> Subject:
    """The subject that a query names. A decision about an access key that a user lacks must also ask for that key."""
    match query:
        case GetEntity(entity) | GetPolicyDocument(entity) | ListAccessKeys(entity):
            return entity_subject(entity)
        case GetIdentity(access_key):
            return key_subject(access_key)
        case _:
            return EVERY_SUBJECT


def _require(caller: Caller, action: str, resource: Resource, facts: Facts, call: Call) -> None:
    facts = {**facts, **resource.facts}
    decision = decide(caller, action, resource.arn, facts)
    call.notes.decide(action, resource.arn, decision, allowed=decision.allowed)
    if not decision.allowed:
        raise refusal(caller, action, resource.arn, str(decision))
    if exceeds(caller, resource.given, delegated=_is_delegated(caller, action, resource.arn, facts)):
        reason = "it would give rights that the caller does not have itself"
        call.notes.refuse(reason)
        raise refusal(caller, action, resource.arn, reason)


def _is_delegated(caller: Caller, action: str, arn: str, facts: Facts) -> bool:
    """Whether the caller may give permissions to a user or role because of that particular permissions boundary.

    Whoever wrote that condition has chosen the boundary as the limit of what the caller may give (IAM User Guide,
    'Delegating responsibility to others using permissions boundaries'). A condition that similar names meet too is no
    such limit, because the caller could create a policy of that name.
    """
    boundary = facts.get(BOUNDARY)
    if not isinstance(boundary, str) or (action.startswith("iam:Delete") and action.endswith("PermissionsBoundary")):
        return False
    folder, _, name = boundary.rpartition("/")
    others = [{**facts, BOUNDARY: f"{folder}/{similar}"} for similar in (f"{name}=", f"={name}")]
    kind = "Role" if arn.split(":", 5)[5].startswith("role/") else "User"
    return any(
        decide(caller, each, arn, facts).allowed and not any(decide(caller, each, arn, one).allowed for one in others)
        for each in (action, f"iam:Put{kind}Policy", f"iam:Attach{kind}Policy")
    )


def refusal(caller: Caller, action: str, arn: str, reason: str) -> Refused:
    """AccessDenied in the words of AWS."""
    return Refused(
        "AccessDenied", f"User: {caller.arn} is not authorized to perform: {action} on resource: {arn} ({reason})"
    )
