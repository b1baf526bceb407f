"""Decides who may do what in IAM.

Each action is decided by the policies in force, for the ARN of the entity that it is about, and in the caller's own
account alone. What gives rights to somebody is refused if the caller does not have them itself (`rights`). The call's
reads and commits confirm a decision, as for buckets (`api.access.authority`).
"""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from api.access.call import Call
from api.access.identities import compiled
from api.access.keyring import Keyring
from api.access.policies.decision import Caller, decide
from api.access.policies.document import EVERYTHING, Policy
from api.access.principal import Facts, Principal
from api.iam.protocol.rights import exceeds
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.iam.model import Entity
from metaraft.protocol.iam.queries import GetEntity, GetPolicyDocument


@dataclass(frozen=True, slots=True)
class Resource:
    """What an action is about: its ARN, and the condition keys that it has. `given`: policies whose rights somebody
    gets by the action."""

    arn: str
    facts: Facts
    given: Iterable[Policy] = ()


type FindResource = Callable[[], Awaitable[Resource]]
"""Reads the resource as it is now. Raises Refused if there is none."""


class Gate:
    """Decides by the rules in force."""

    def __init__(self, meta: AccessMetadata, keyring: Keyring) -> None:
        self._meta = meta
        self._keyring = keyring

    async def require(self, action: str, find: FindResource, call: Call, facts: Facts) -> None:
        """Raises Refused (AccessDenied, InvalidCredentials, and what `find` raises), Unavailable."""

        async def decide_again(call: Call) -> int:
            while True:
                revision = self._meta.access_revision
                caller = (await self.caller(call)).caller
                resource = await find()
                if self._meta.access_revision == revision:  # else the rules may be of different revisions
                    _require(caller, action, resource, facts, call)
                    return revision

        revision = await decide_again(call)
        call.authority.add(self._meta, decide_again, revision)

    async def caller(self, call: Call) -> Principal:
        """The principal of a call, with its policies as they are now. Raises Refused (InvalidCredentials)."""
        return await self._keyring.in_force(call.principal, deadline=call.deadline, trace_id=call.trace_id, fresh=True)

    async def policies_of(self, entity: Entity, call: Call) -> list[Policy]:
        """All policies that allow something to a user, group or role. Its permissions boundary is not considered."""

        async def document(of: Entity, inline: str = "") -> Policy:
            query = GetPolicyDocument(of, inline)
            found = await self._meta.read(query, deadline=call.deadline, trace_id=call.trace_id)
            return compiled(found.document, "identity")

        found = await self._meta.read(GetEntity(entity), deadline=call.deadline, trace_id=call.trace_id)
        if found.user is not None and not found.user.account:
            return [EVERYTHING]
        policies = [await document(Entity("policy", policy.account, policy.name)) for policy in found.attached]
        policies += [await document(entity, name) for name in found.inline]
        for group in found.groups:
            policies += await self.policies_of(Entity("group", group.account, group.name), call)
        return policies


def _require(caller: Caller, action: str, resource: Resource, facts: Facts, call: Call) -> None:
    decision = decide(caller, action, resource.arn, {**facts, **resource.facts})
    call.notes.decide(action, resource.arn, decision, allowed=decision.allowed)
    if not decision.allowed:
        raise refusal(caller, action, resource.arn, str(decision))
    if exceeds(caller, resource.given):
        reason = "it would give rights that the caller does not have itself"
        call.notes.refuse(reason)
        raise refusal(caller, action, resource.arn, reason)


def refusal(caller: Caller, action: str, arn: str, reason: str) -> Refused:
    """AccessDenied in the words of AWS."""
    return Refused(
        "AccessDenied", f"User: {caller.arn} is not authorized to perform: {action} on resource: {arn} ({reason})"
    )
