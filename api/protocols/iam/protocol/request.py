"""A request to IAM or STS as handlers get it: action, parameters and caller."""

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
"""Items of a page (IAM: MaxItems)."""

ANY_PARAMETERS = "*"
"""In place of the parameters of an operation whose result no parameter could change."""

_ITEMS_DEFAULT = 100
_NUMBER = re.compile(r"[0-9]{1,9}")


@dataclass(frozen=True, slots=True)
class Services:
    """What handlers use. `now` is the wall clock in Unix seconds, and `region` is the cluster's region."""

    meta: AccessMetadata
    keyring: Keyring
    sealer: Sealer
    gate: Gate
    now: Callable[[], float]
    region: str


@dataclass(frozen=True, slots=True)
class IamRequest:
    """An authenticated request. `given` has its parameters, `facts` its condition keys."""

    action: str
    given: Mapping[str, str]
    call: Call
    facts: Facts
    services: Services
    service: Service = "iam"

    # ---- the caller

    @property
    def caller(self) -> Caller:
        """Who sent it."""
        return self.call.principal.caller

    @property
    def account(self) -> str:
        """Canonical id of the caller's account, the only one that IAM shows him."""
        return self.caller.account

    @property
    def own_name(self) -> str:
        """The name of the user who sent it. Raises Refused (ValidationError) if it is a role or the operator."""
        if not (name := self.call.principal.user_name):
            raise invalid("Must specify userName when calling with non-User credentials")
        return name

    async def key_behind(self) -> KnownKey | None:
        """The access key that the caller ends with, if there is one. Raises Refused (InvalidCredentials)."""
        call = self.call
        return await self.services.keyring.key_behind(call.principal, deadline=call.deadline, trace_id=call.trace_id)

    # ---- parameters; all raise Refused (ValidationError)

    def text(self, name: str) -> str:
        """A parameter that must be there."""
        value = self.given.get(name)
        if not value:
            raise invalid(f"the parameter {name} is missing")
        return value

    def entity(self, kind: EntityKind) -> Entity:
        """The entity that the parameter for its kind names, such as `UserName`."""
        field = f"{word_for(kind)}Name"
        return Entity(kind, self.account, check_name(field, self.text(field), kind))

    def number(self, name: str, default: int, least: int, most: int) -> int:
        """A number."""
        text = self.given.get(name)
        if text is None:
            return default
        if not _NUMBER.fullmatch(text) or not least <= int(text) <= most:
            raise invalid(f"{name} is {text[:40]!r}; it must be {least} to {most}")
        return int(text)

    def flag(self, name: str) -> bool:
        """A boolean, by default false."""
        text = self.given.get(name, "false").lower()
        if text not in ("true", "false"):
            raise invalid(f"{name} is {text[:40]!r}; it must be true or false")
        return text == "true"

    def listed(self, name: str, field: str = "") -> list[str]:
        """The values of `NAME.member.1`, `NAME.member.2` and so on, or of a field of each member."""
        found: list[str] = []
        while (value := self.given.get(f"{name}.member.{len(found) + 1}{field and '.'}{field}")) is not None:
            found.append(value)
        return found

    def tags(self) -> dict[str, str]:
        """The parameter `Tags`."""
        names, values = self.listed("Tags", "Key"), self.listed("Tags", "Value")
        if len(names) != len(values) or len(set(names)) != len(names):
            raise invalid("Tags: each tag has a Key of its own and a Value")
        for name in names:
            if not 0 < len(name) <= TAG_KEY_CHARACTERS_MAX:
                raise invalid(f"Tags: a Key has 1 to {TAG_KEY_CHARACTERS_MAX} characters, not {len(name)}")
        ignores_case = self.action.endswith(("User", "Role"))
        if ignores_case and len({name.lower() for name in names}) != len(names):
            raise Refused("InvalidInput", "Tags: two keys differ only in letter case, which users and roles ignore")
        return dict(zip(names, values, strict=True))

    async def policy(self, name: str, kind: Kind = "identity") -> Policy:
        """A parameter with a policy that is to be stored. Also raises as `parse_new`."""
        return await parse_new(self.services.meta, self.text(name), kind)

    # ---- pages

    @property
    def items_max(self) -> int:
        """The largest number of items in the response."""
        return self.number("MaxItems", _ITEMS_DEFAULT, 1, ITEMS_MAX)

    @property
    def marker(self) -> str:
        """The name after which a page begins."""
        return self.given.get("Marker", "")

    def page[T](self, items: Sequence[T], name: Callable[[T], str]) -> tuple[list[T], str]:
        """A page of a short list by name, and the elements that say whether there are more."""
        after = name_order(self.marker)
        left = sorted((item for item in items if name_order(name(item)) > after), key=lambda one: name_order(name(one)))
        page = left[: self.items_max]
        return page, more(name(page[-1]) if len(page) < len(left) else None)

    # ---- the metadata

    async def read[A](self, query: Query[A]) -> A:
        """Read, and confirm the decisions about this request."""
        return await read(self.services.meta, query, self.call)

    async def peek[A](self, query: Query[A]) -> A:
        """Read for a decision, so without confirming others."""
        return await self.services.gate.read(query, self.call)

    async def commit[R](self, command: Command[R]) -> R:
        """Commit once. A retry of the SDK gets the result of the first attempt."""
        parameters = (self.caller.arn, sorted(self.given.items()))
        key = self.call.commit_key(f"iam:{self.action}", "", type(command).__name__, parameters)
        return await commit(self.services.meta, command, self.call, key)

    # ---- permission

    async def authorize(
        self,
        entity: Entity,
        gives: Callable[[EntityFound], Awaitable[Sequence[Policy]]] | None = None,
        facts: Facts | None = None,
    ) -> None:
        """Raises Refused (AccessDenied) if the caller may not do this with an entity. `gives` returns the policies
        whose permissions somebody gets by it."""
        await self.decide(partial(self.resource, entity, gives, facts))

    async def resource(
        self,
        entity: Entity,
        gives: Callable[[EntityFound], Awaitable[Sequence[Policy]]] | None = None,
        facts: Facts | None = None,
    ) -> Resource:
        """An entity as it is now, for a decision. One that does not exist is treated as one without a path."""
        known = {**(facts or {}), **await self._named_policies()}
        found = await self._maybe(entity)
        if found is None:
            return Resource(arn(entity.kind, entity.account, "/", entity.name), known)
        one = found.entity
        tags = getattr(one, "tags", {})
        if found.boundary is not None:
            known.setdefault(BOUNDARY, arn_of(found.boundary))
        if isinstance(keys := known.get("aws:tagkeys"), tuple) and isinstance(one, User | Role):
            known["aws:tagkeys"] = tuple({*keys, *tag_keys_meant(tags, keys)})  # also in their stored spelling
        return Resource(arn_of(one), entity_tag_keys(tags) | known, await gives(found) if gives else ())

    async def authorize_new(self, entity: Entity, path: str, given: Sequence[Policy] = ()) -> None:
        """Raises Refused (AccessDenied) if the caller may not create an entity, or give it the tags of the request.
        `given` is as in `Resource`."""
        tags = self.tags()

        async def find() -> Resource:
            facts = {**entity_tag_keys(tags), **request_tag_keys(tags), **await self._named_policies()}
            return Resource(arn(entity.kind, entity.account, path, entity.name), facts, given)

        await self.decide(find)
        if tags:
            await self.decide(find, f"Tag{word_for(entity.kind)}")

    async def _named_policies(self) -> dict[str, str]:
        """The condition keys of the managed policies that the request attaches, detaches or sets as a boundary.

        Their values are the ARNs of the stored policies, because a request may write another path.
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
        """As `decide`, for what has that ARN."""

        async def find() -> Resource:
            return Resource(resource, facts or {})

        await self.decide(find, action)

    async def decide(self, find: FindResource, action: str = "") -> None:
        """Raises Refused (AccessDenied) if the caller may not do this, or another action that it needs, with a
        resource."""
        await self.services.gate.require(f"{self.service}:{action or self.action}", find, self.call, self.facts)


def more(marker: str | None) -> str:
    """The elements at the end of a page. `marker`: where the next one begins, None if this is the last."""
    return xml.flag("IsTruncated", marker is not None) + xml.optional("Marker", marker)


type Handler = Callable[[IamRequest], Awaitable[str | None]]
"""Returns the XML in the result of the action, None if it has no result."""


@dataclass(frozen=True, slots=True)
class Operation:
    """An action of a service with the parameters that it accepts; lists by their first component. `public`: without a
    signature."""

    service: Service
    handler: Handler
    parameters: frozenset[str]
    public: bool = False


type Operations = dict[str, Operation]


def operation(handler: Handler, parameters: str = "", service: Service = "iam", *, public: bool = False) -> Operation:
    """An operation. Parameters are separated by spaces."""
    return Operation(service, handler, frozenset(parameters.split()), public)
