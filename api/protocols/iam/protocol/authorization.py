"""Authorizes IAM actions.

Each action is evaluated against the current policies, for the ARN of the entity that it targets, and only within the
caller's own account. An action that grants permissions is refused if the caller does not have those permissions (see
the module `permissions`), unless granting them was delegated within a permissions boundary. The call's later reads and
commits confirm that the decision is still valid, as they do for buckets (`api.core.access.authorization_state`).

The indirect grants count too: creating a key for another user, changing a trust policy, adding a user to a group, and
removing a Deny. A caller whose key expires cannot create or activate a key that lasts longer. Permissions that the
caller has granted to others remain after that expiry.
"""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from api.core.access.call import Call
from api.core.access.identities import compile_stored_policy
from api.core.access.keyring import Keyring
from api.core.access.policies.decision import Caller, decide
from api.core.access.policies.document import ALLOW_ALL_POLICY, Policy
from api.core.access.principal import ConditionValues, Principal
from api.protocols.iam.protocol.own_keys import add_own_key_permissions
from api.protocols.iam.protocol.permissions import exceeds_caller_permissions
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.iam.changes import EVERY_SUBJECT, Subject, access_key_subject, entity_subject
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

BOUNDARY_CONDITION_KEY = "iam:permissionsboundary"
"""The condition key for the permissions boundary that a request sets, or else for the target's current boundary."""


@dataclass(frozen=True, slots=True)
class Resource:
    """The target of an IAM action: its ARN and its condition keys (`facts`).

    `granted` contains the policies whose permissions the action grants to somebody.
    """

    arn: str
    facts: ConditionValues
    granted: Iterable[Policy] = ()


type FindResource = Callable[[], Awaitable[Resource]]
"""A callback that reads the current state of a resource with `IamAuthorizer.read`. It raises Refused if the resource is
missing."""


class IamAuthorizer:
    """Authorizes IAM and STS actions against the current policies."""

    def __init__(self, meta: AccessMetadata, keyring: Keyring, *, like_minio: bool = False) -> None:
        self.like_minio = like_minio
        self._meta = meta
        self._keyring = keyring

    async def authorize(self, action: str, find: FindResource, call: Call, facts: ConditionValues) -> None:
        """Check that the caller may perform an action on the resource that `find` returns.

        The check is registered with the call, and is repeated if the policies or the resource change before the call
        finishes. Raises Refused (AccessDenied, InvalidCredentials), Unavailable, and the errors of `find`.
        """

        async def decide_again(call: Call) -> int:
            while True:
                revision = self._meta.access_revision
                principal = await self.current_principal(call)
                caller = add_own_key_permissions(principal, facts) if self.like_minio else principal.caller
                resource = await find()
                if call.authorization.are_rules_unchanged_since(self._meta, revision):
                    _check_action_allowed(caller, action, resource, facts, call)
                    return revision

        revision = await decide_again(call)
        call.authorization.add_decision(self._meta, decide_again, revision)

    async def current_principal(self, call: Call) -> Principal:
        """Return the principal of a call with its current policies. Raises Refused (InvalidCredentials) if it was
        revoked."""
        found = await self._keyring.refresh_principal(
            call.principal, deadline=call.deadline, trace_id=call.trace_id, fresh=True
        )
        call.authorization.subjects.update(found.subjects)
        return found

    async def read[A](self, query: Query[A], call: Call) -> A:
        """Run a metadata query for an authorization decision, and record that the decision depends on the queried
        entity, even if that entity does not exist."""
        subjects = call.authorization.subjects
        subjects.add(_entity_read_by_query(query))
        found = await call.read(self._meta, query)
        match found:
            case IdentityFound():
                subjects.update(found.subjects)
            case EntityFound():
                linked = [Entity("group", one.account, one.name) for one in found.groups]
                linked += [Entity("policy", one.account, one.name) for one in (*found.attached, found.boundary) if one]
                subjects.update(map(entity_subject, linked))
            case AccessKeysFound():
                subjects.update(access_key_subject(key.access_key) for key in found.keys)
        return found

    async def read_entity_policies(self, entity: Entity, call: Call) -> list[Policy]:
        """Return all policies that apply to a user, group or role. The permissions boundary is ignored."""

        async def read_document(of: Entity, inline: str = "") -> Policy:
            found = await self.read(GetPolicyDocument(of, inline), call)
            return compile_stored_policy(found.document, "identity")

        found = await self.read(GetEntity(entity), call)
        if found.user is not None and not found.user.account:
            return [ALLOW_ALL_POLICY]
        policies = [await read_document(Entity("policy", policy.account, policy.name)) for policy in found.attached]
        policies += [await read_document(entity, name) for name in found.inline]
        for group in found.groups:
            policies += await self.read_entity_policies(Entity("group", group.account, group.name), call)
        return policies


def _entity_read_by_query(query: object) -> Subject:
    """Return the subject (the entity or access key to watch for changes) that a query reads.

    A decision that depends on a user not having an access key must also query that key itself.
    """
    match query:
        case GetEntity(entity) | GetPolicyDocument(entity) | ListAccessKeys(entity):
            return entity_subject(entity)
        case GetIdentity(access_key):
            return access_key_subject(access_key)
        case _:
            return EVERY_SUBJECT


def _check_action_allowed(caller: Caller, action: str, resource: Resource, facts: ConditionValues, call: Call) -> None:
    facts = {**facts, **resource.facts}
    decision = decide(caller, action, resource.arn, facts)
    call.notes.record_decision(action, resource.arn, decision, allowed=decision.allowed)
    if not decision.allowed:
        raise access_denied_error(caller, action, resource.arn, str(decision))
    if exceeds_caller_permissions(
        caller, resource.granted, delegated=_is_granting_delegated_by_boundary(caller, action, resource.arn, facts)
    ):
        reason = "it would grant permissions that the caller does not have"
        call.notes.record_denial(reason)
        raise access_denied_error(caller, action, resource.arn, reason)


def _is_granting_delegated_by_boundary(caller: Caller, action: str, arn: str, facts: ConditionValues) -> bool:
    """Return whether the caller's policy has a condition on exactly the permissions boundary in the request, which lets
    the caller grant permissions to a user or role.

    The author of such a condition has chosen the boundary as the limit of what the caller may grant (IAM User Guide,
    'Delegating responsibility to others using permissions boundaries'). A condition that also matches similar names is
    not such a limit, because the caller could create a policy with a similar name.
    """
    boundary = facts.get(BOUNDARY_CONDITION_KEY)
    if not isinstance(boundary, str) or (action.startswith("iam:Delete") and action.endswith("PermissionsBoundary")):
        return False
    folder, _, name = boundary.rpartition("/")
    others = [{**facts, BOUNDARY_CONDITION_KEY: f"{folder}/{similar}"} for similar in (f"{name}=", f"={name}")]
    kind = "Role" if arn.split(":", 5)[5].startswith("role/") else "User"
    return any(
        decide(caller, each, arn, facts).allowed and not any(decide(caller, each, arn, one).allowed for one in others)
        for each in (action, f"iam:Put{kind}Policy", f"iam:Attach{kind}Policy")
    )


def access_denied_error(caller: Caller, action: str, arn: str, reason: str) -> Refused:
    """Return an AccessDenied error with the same wording as AWS."""
    return Refused(
        "AccessDenied", f"User: {caller.arn} is not authorized to perform: {action} on resource: {arn} ({reason})"
    )
