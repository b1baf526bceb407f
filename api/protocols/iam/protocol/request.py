"""The IAM or STS request that a handler receives: its action, parameters and caller."""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from api.core.access.call import Call
from api.core.access.keyring import Keyring, KnownKey
from api.core.access.new_policies import parse_new
from api.core.access.policies.condition_keys import entity_tag_keys, request_tag_keys
from api.core.access.policies.decision import Caller
from api.core.access.policies.document import Policy
from api.core.access.policies.statements import Kind
from api.core.access.principal import Facts
from api.core.operations.commits import commit, read
from api.protocols.iam.protocol.arns import arn, arn_of, check_name, invalid, parse_policy_arn, word_for
from api.protocols.iam.protocol.authorization import BOUNDARY, FindResource, Gate, Resource
from api.protocols.iam.protocol.responses import Service
from api.protocols.s3.protocol import xml
from cluster.errors import Refused, suppress_refused
from cluster.sealing import Sealer
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.iam.model import (
    AWS_ACCOUNT,
    TAG_KEY_CHARACTERS_MAX,
    Entity,
    EntityKind,
    Role,
    User,
    name_order,
    tag_keys_meant,
)
from metaraft.protocol.iam.queries import EntityFound, GetEntity

ITEMS_MAX = 1000
"""The maximum number of items on one page of a listing (IAM: MaxItems)."""

ANY_PARAMETERS = "*"
"""A parameter list that accepts any parameter, for operations whose result does not depend on the parameters."""

_ITEMS_DEFAULT = 100
_NUMBER = re.compile(r"[0-9]{1,9}")


@dataclass(frozen=True, slots=True)
class Services:
    """The dependencies of the handlers. `now` is the wall clock in Unix seconds, and `region` is the cluster's
    region."""

    meta: AccessMetadata
    keyring: Keyring
    sealer: Sealer
    gate: Gate
    now: Callable[[], float]
    region: str


@dataclass(frozen=True, slots=True)
class IamRequest:
    """An authenticated IAM or STS request. `given` contains its parameters, and `facts` its policy condition keys."""

    action: str
    given: Mapping[str, str]
    call: Call
    facts: Facts
    services: Services
    service: Service = "iam"

    # ---- the caller

    @property
    def caller(self) -> Caller:
        """The identity that sent the request."""
        return self.call.principal.caller

    @property
    def account(self) -> str:
        """The canonical id of the caller's account, which is the only account that the caller can access through
        IAM."""
        return self.caller.account

    @property
    def own_name(self) -> str:
        """The user name of the caller. Raises Refused (ValidationError) if the caller is a role or the operator."""
        if not (name := self.call.principal.user_name):
            raise invalid("Must specify userName when calling with non-User credentials")
        return name

    async def key_behind(self) -> KnownKey | None:
        """Return the access key whose expiry also ends the caller's credentials, or None if there is no such key.

        That is the caller's own key, or the key that created the caller's session. Raises Refused (InvalidCredentials)
        if the key is not valid.
        """
        call = self.call
        return await self.services.keyring.key_behind(call.principal, deadline=call.deadline, trace_id=call.trace_id)

    # ---- parameters: these methods raise Refused (ValidationError) for a missing or invalid value

    def text(self, name: str) -> str:
        """Return the value of a required parameter."""
        value = self.given.get(name)
        if not value:
            raise invalid(f"the parameter {name} is missing")
        return value

    def entity(self, kind: EntityKind) -> Entity:
        """Return the entity specified by the name parameter for this kind, such as `UserName`."""
        field = f"{word_for(kind)}Name"
        return Entity(kind, self.account, check_name(field, self.text(field), kind))

    def number(self, name: str, default: int, least: int, most: int) -> int:
        """Return an integer parameter, which must be between `least` and `most`, or `default` if it is absent."""
        text = self.given.get(name)
        if text is None:
            return default
        if not _NUMBER.fullmatch(text) or not least <= int(text) <= most:
            raise invalid(f"{name} is {text[:40]!r}; it must be a number from {least} to {most}")
        return int(text)

    def flag(self, name: str) -> bool:
        """Return a boolean parameter, or False if it is absent."""
        text = self.given.get(name, "false").lower()
        if text not in ("true", "false"):
            raise invalid(f"{name} is {text[:40]!r}; it must be true or false")
        return text == "true"

    def listed(self, name: str, field: str = "") -> list[str]:
        """Return the values of a list parameter (`NAME.member.1`, `NAME.member.2`, ...), or one field of each
        member."""
        found: list[str] = []
        while (value := self.given.get(f"{name}.member.{len(found) + 1}{field and '.'}{field}")) is not None:
            found.append(value)
        return found

    def tags(self) -> dict[str, str]:
        """Return the parameter `Tags` as a dictionary."""
        names, values = self.listed("Tags", "Key"), self.listed("Tags", "Value")
        if len(names) != len(values) or len(set(names)) != len(names):
            raise invalid("Tags: each tag must have a unique Key and a Value")
        for name in names:
            if not 0 < len(name) <= TAG_KEY_CHARACTERS_MAX:
                raise invalid(f"Tags: a Key must have 1 to {TAG_KEY_CHARACTERS_MAX} characters, not {len(name)}")
        ignores_case = self.action.endswith(("User", "Role"))
        if ignores_case and len({name.lower() for name in names}) != len(names):
            raise Refused(
                "InvalidInput",
                "Tags: two keys differ only in letter case, but the tag keys of users and roles are case-insensitive",
            )
        return dict(zip(names, values, strict=True))

    async def policy(self, name: str, kind: Kind = "identity") -> Policy:
        """Parse and validate a parameter that contains a policy document to store. Also raises the errors of
        `parse_new`."""
        return await parse_new(self.services.meta, self.text(name), kind)

    # ---- pagination

    @property
    def items_max(self) -> int:
        """The maximum number of items in the response, from the parameter `MaxItems`."""
        return self.number("MaxItems", _ITEMS_DEFAULT, 1, ITEMS_MAX)

    @property
    def marker(self) -> str:
        """The pagination marker: the requested page begins after this name."""
        return self.given.get("Marker", "")

    def page[T](self, items: Sequence[T], name: Callable[[T], str]) -> tuple[list[T], str]:
        """Return the requested page of a small list, sorted by name, and the XML elements that indicate whether more
        follows."""
        after = name_order(self.marker)
        left = sorted((item for item in items if name_order(name(item)) > after), key=lambda one: name_order(name(one)))
        page = left[: self.items_max]
        return page, more(name(page[-1]) if len(page) < len(left) else None)

    # ---- the metadata

    async def read[A](self, query: Query[A]) -> A:
        """Run a metadata query, and confirm that the request's authorization decisions are still valid."""
        return await read(self.services.meta, query, self.call)

    async def peek[A](self, query: Query[A]) -> A:
        """Run a metadata query as input for an authorization decision, without confirming earlier decisions."""
        return await self.services.gate.read(query, self.call)

    async def commit[R](self, command: Command[R]) -> R:
        """Commit a command exactly once. If the SDK retries the request, the retry gets the result of the first
        attempt."""
        parameters = (self.caller.arn, sorted(self.given.items()))
        key = self.call.commit_key(f"iam:{self.action}", "", type(command).__name__, parameters)
        return await commit(self.services.meta, command, self.call, key)

    # ---- authorization

    async def authorize(
        self,
        entity: Entity,
        gives: Callable[[EntityFound], Awaitable[Sequence[Policy]]] | None = None,
        facts: Facts | None = None,
    ) -> None:
        """Check that the caller may perform the request's action on an entity. Raises Refused (AccessDenied) otherwise.

        `gives` returns the policies whose permissions the action grants to somebody.
        """
        await self.decide(partial(self.resource, entity, gives, facts))

    async def resource(
        self,
        entity: Entity,
        gives: Callable[[EntityFound], Awaitable[Sequence[Policy]]] | None = None,
        facts: Facts | None = None,
    ) -> Resource:
        """Read an entity and return it as a Resource to authorize. An entity that does not exist gets the default path
        `/`."""
        known = {**(facts or {}), **await self._named_policies()}
        found = await self._maybe(entity)
        if found is None:
            return Resource(arn(entity.kind, entity.account, "/", entity.name), known)
        one = found.entity
        tags = getattr(one, "tags", {})
        if found.boundary is not None:
            known.setdefault(BOUNDARY, arn_of(found.boundary))
        if isinstance(keys := known.get("aws:tagkeys"), tuple) and isinstance(one, User | Role):
            # Adds the keys in their stored letter case.
            known["aws:tagkeys"] = tuple({*keys, *tag_keys_meant(tags, keys)})
        return Resource(arn_of(one), entity_tag_keys(tags) | known, await gives(found) if gives else ())

    async def authorize_new(self, entity: Entity, path: str, given: Sequence[Policy] = ()) -> None:
        """Check that the caller may create an entity, and tag it if the request has tags.

        `given` contains the policies whose permissions the action grants. Raises Refused (AccessDenied) if the caller
        may not.
        """
        tags = self.tags()

        async def find() -> Resource:
            facts = {**entity_tag_keys(tags), **request_tag_keys(tags), **await self._named_policies()}
            return Resource(arn(entity.kind, entity.account, path, entity.name), facts, given)

        await self.decide(find)
        if tags:
            await self.decide(find, f"Tag{word_for(entity.kind)}")

    async def _named_policies(self) -> dict[str, str]:
        """Return the condition keys for the managed policy that the request attaches, detaches or sets as a boundary.

        The value is the ARN of the stored policy, because the ARN in the request may have a different path.
        """
        if self.action.startswith(("Attach", "Detach")):
            key, given = "iam:policyarn", self.text("PolicyArn")
        elif self.given.get("PermissionsBoundary") and self.action.startswith(("Create", "Put")):
            key, given = BOUNDARY, self.given["PermissionsBoundary"]
        else:
            return {}
        policy = parse_policy_arn(given, self.account)
        if (found := await self._maybe(policy)) is not None:
            return {key: arn_of(found.entity)}
        return {key: arn("policy", AWS_ACCOUNT, "/", policy.name) if policy.account == AWS_ACCOUNT else given}

    async def _maybe(self, entity: Entity) -> EntityFound | None:
        with suppress_refused("NoSuchEntity"):
            return await self.peek(GetEntity(entity))
        return None

    async def authorize_arn(self, resource: str = "*", facts: Facts | None = None, action: str = "") -> None:
        """Check that the caller may perform an action on the resource with this ARN. Raises Refused (AccessDenied)
        otherwise."""

        async def find() -> Resource:
            return Resource(resource, facts or {})

        await self.decide(find, action)

    async def decide(self, find: FindResource, action: str = "") -> None:
        """Check that the caller may perform an action on the resource that `find` returns.

        `action` defaults to the request's own action. Raises Refused (AccessDenied) if the caller may not perform it.
        """
        await self.services.gate.require(f"{self.service}:{action or self.action}", find, self.call, self.facts)


def more(marker: str | None) -> str:
    """Return the XML elements `IsTruncated` and `Marker`. `marker` is the start of the next page, or None on the last
    page."""
    return xml.flag("IsTruncated", marker is not None) + xml.optional("Marker", marker)


type Handler = Callable[[IamRequest], Awaitable[str | None]]
"""The handler of an action. It returns the XML content of the result, or None if the action has no result."""


@dataclass(frozen=True, slots=True)
class Operation:
    """An IAM or STS action: its handler and the parameters that it accepts.

    A list parameter is identified by the part of its name before the first dot. A `public` action needs no signature.
    """

    service: Service
    handler: Handler
    parameters: frozenset[str]
    public: bool = False


type Operations = dict[str, Operation]


def operation(handler: Handler, parameters: str = "", service: Service = "iam", *, public: bool = False) -> Operation:
    """Build an Operation. `parameters` contains the accepted parameter names, separated by spaces."""
    return Operation(service, handler, frozenset(parameters.split()), public)
