"""The IAM or STS request that a handler receives: its action, parameters and caller."""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from api.core.access.call import Call
from api.core.access.keyring import CachedKey, Keyring
from api.core.access.policies.condition_keys import entity_tag_condition_keys, request_tag_condition_keys
from api.core.access.policies.decision import Caller
from api.core.access.policies.document import Policy
from api.core.access.policies.lint import parse_new_policy
from api.core.access.policies.statements import Kind
from api.core.access.principal import ConditionValues
from api.core.operations.commits import commit, read
from api.protocols.iam.protocol.arns import (
    api_name_of_kind,
    build_arn,
    check_entity_name,
    entity_arn,
    parse_policy_arn,
    validation_error,
)
from api.protocols.iam.protocol.authorization import BOUNDARY_CONDITION_KEY, FindResource, IamAuthorizer, Resource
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
    matching_tag_keys,
    name_sort_key,
)
from metaraft.protocol.iam.queries import EntityFound, GetEntity

ITEMS_MAX = 1000
"""The maximum number of items on one page of a listing (IAM: MaxItems)."""

ANY_PARAMETERS = "*"
"""A parameter list that accepts any parameter, for operations whose result does not depend on the parameters."""

_ITEMS_DEFAULT = 100
_NUMBER = re.compile(r"[0-9]{1,9}")


@dataclass(frozen=True, slots=True)
class IamServices:
    """The dependencies of the handlers. `now` is the wall clock in Unix seconds, and `region` is the cluster's
    region."""

    meta: AccessMetadata
    keyring: Keyring
    sealer: Sealer
    authorizer: IamAuthorizer
    now: Callable[[], float]
    region: str


@dataclass(frozen=True, slots=True)
class IamRequest:
    """An authenticated IAM or STS request. `parameters` contains its parameters, and `facts` its policy condition
    keys."""

    action: str
    parameters: Mapping[str, str]
    call: Call
    facts: ConditionValues
    services: IamServices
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
    def caller_user_name(self) -> str:
        """The user name of the caller. Raises Refused (ValidationError) if the caller is a role or the operator."""
        if not (name := self.call.principal.user_name):
            raise validation_error("Must specify userName when calling with non-User credentials")
        return name

    async def caller_long_term_key(self) -> CachedKey | None:
        """Return the access key whose expiry also ends the caller's credentials, or None if there is no such key.

        That is the caller's own key, or the key that created the caller's session. Raises Refused (InvalidCredentials)
        if the key is not valid.
        """
        call = self.call
        return await self.services.keyring.find_underlying_key(
            call.principal, deadline=call.deadline, trace_id=call.trace_id
        )

    # ---- parameters: these methods raise Refused (ValidationError) for a missing or invalid value

    def required_parameter(self, name: str) -> str:
        """Return the value of a required parameter."""
        value = self.parameters.get(name)
        if not value:
            raise validation_error(f"the parameter {name} is missing")
        return value

    def entity_parameter(self, kind: EntityKind) -> Entity:
        """Return the entity specified by the name parameter for this kind, such as `UserName`."""
        field = f"{api_name_of_kind(kind)}Name"
        return Entity(kind, self.account, check_entity_name(field, self.required_parameter(field), kind))

    def int_parameter(self, name: str, default: int, least: int, most: int) -> int:
        """Return an integer parameter, which must be between `least` and `most`, or `default` if it is absent."""
        text = self.parameters.get(name)
        if text is None:
            return default
        if not _NUMBER.fullmatch(text) or not least <= int(text) <= most:
            raise validation_error(f"{name} is {text[:40]!r}; it must be a number from {least} to {most}")
        return int(text)

    def bool_parameter(self, name: str) -> bool:
        """Return a boolean parameter, or False if it is absent."""
        text = self.parameters.get(name, "false").lower()
        if text not in ("true", "false"):
            raise validation_error(f"{name} is {text[:40]!r}; it must be true or false")
        return text == "true"

    def list_parameter(self, name: str, field: str = "") -> list[str]:
        """Return the values of a list parameter (`NAME.member.1`, `NAME.member.2`, ...), or one field of each
        member."""
        found: list[str] = []
        while (value := self.parameters.get(f"{name}.member.{len(found) + 1}{field and '.'}{field}")) is not None:
            found.append(value)
        return found

    def tags(self) -> dict[str, str]:
        """Return the parameter `Tags` as a dictionary."""
        names, values = self.list_parameter("Tags", "Key"), self.list_parameter("Tags", "Value")
        if len(names) != len(values) or len(set(names)) != len(names):
            raise validation_error("Tags: each tag must have a unique Key and a Value")
        for name in names:
            if not 0 < len(name) <= TAG_KEY_CHARACTERS_MAX:
                raise validation_error(
                    f"Tags: a Key must have 1 to {TAG_KEY_CHARACTERS_MAX} characters, not {len(name)}"
                )
        ignores_case = self.action.endswith(("User", "Role"))
        if ignores_case and len({name.lower() for name in names}) != len(names):
            raise Refused(
                "InvalidInput",
                "Tags: two keys differ only in letter case, but the tag keys of users and roles are case-insensitive",
            )
        return dict(zip(names, values, strict=True))

    def policy_parameter(self, name: str, kind: Kind = "identity") -> Policy:
        """Parse and validate a parameter that contains a policy document to store. Also raises the errors of
        `parse`."""
        return parse_new_policy(self.required_parameter(name), kind)

    # ---- pagination

    @property
    def items_max(self) -> int:
        """The maximum number of items in the response, from the parameter `MaxItems`."""
        return self.int_parameter("MaxItems", _ITEMS_DEFAULT, 1, ITEMS_MAX)

    @property
    def marker(self) -> str:
        """The pagination marker: the requested page begins after this name."""
        return self.parameters.get("Marker", "")

    def paginate[T](self, items: Sequence[T], name: Callable[[T], str]) -> tuple[list[T], str]:
        """Return the requested page of a small list, sorted by name, and the XML elements that indicate whether more
        follows."""
        after = name_sort_key(self.marker)
        left = sorted(
            (item for item in items if name_sort_key(name(item)) > after), key=lambda one: name_sort_key(name(one))
        )
        page = left[: self.items_max]
        return page, pagination_elements(name(page[-1]) if len(page) < len(left) else None)

    # ---- the metadata

    async def read[A](self, query: Query[A]) -> A:
        """Run a metadata query, and confirm that the request's authorization decisions are still valid."""
        return await read(self.services.meta, query, self.call)

    async def read_for_authorization[A](self, query: Query[A]) -> A:
        """Run a metadata query whose result is needed for an authorization decision. Unlike `read`, this does not check
        that the request's earlier authorization decisions are still valid."""
        return await self.services.authorizer.read(query, self.call)

    async def commit[R](self, command: Command[R]) -> R:
        """Commit a command exactly once. If the SDK retries the request, the retry gets the result of the first
        attempt."""
        parameters = (self.caller.arn, sorted(self.parameters.items()))
        key = self.call.idempotency_key(f"iam:{self.action}", "", type(command).__name__, parameters)
        return await commit(self.services.meta, command, self.call, key)

    # ---- authorization

    async def authorize(
        self,
        entity: Entity,
        granted_policies: Callable[[EntityFound], Awaitable[Sequence[Policy]]] | None = None,
        facts: ConditionValues | None = None,
    ) -> None:
        """Check that the caller may perform the request's action on an entity. Raises Refused (AccessDenied) otherwise.

        `granted_policies` returns the policies whose permissions the action grants to somebody.
        """
        await self.authorize_resource(partial(self.read_resource, entity, granted_policies, facts))

    async def read_resource(
        self,
        entity: Entity,
        granted_policies: Callable[[EntityFound], Awaitable[Sequence[Policy]]] | None = None,
        facts: ConditionValues | None = None,
    ) -> Resource:
        """Read an entity and return it as a Resource to authorize. An entity that does not exist gets the default path
        `/`."""
        known = {**(facts or {}), **await self._policy_condition_keys()}
        found = await self._find_entity(entity)
        if found is None:
            return Resource(build_arn(entity.kind, entity.account, "/", entity.name), known)
        one = found.entity
        tags = getattr(one, "tags", {})
        if found.boundary is not None:
            known.setdefault(BOUNDARY_CONDITION_KEY, entity_arn(found.boundary))
        if isinstance(keys := known.get("aws:tagkeys"), tuple) and isinstance(one, User | Role):
            # Add the request's tag keys as they are spelled in the stored tags, which may differ in letter case.
            known["aws:tagkeys"] = tuple({*keys, *matching_tag_keys(tags, keys)})
        return Resource(
            entity_arn(one),
            entity_tag_condition_keys(tags) | known,
            await granted_policies(found) if granted_policies else (),
        )

    async def authorize_entity_creation(self, entity: Entity, path: str, granted: Sequence[Policy] = ()) -> None:
        """Check that the caller may create an entity, and tag it if the request has tags.

        `granted` contains the policies whose permissions the action grants. Raises Refused (AccessDenied) if the caller
        may not.
        """
        tags = self.tags()

        async def find_resource() -> Resource:
            facts = {
                **entity_tag_condition_keys(tags),
                **request_tag_condition_keys(tags),
                **await self._policy_condition_keys(),
            }
            return Resource(build_arn(entity.kind, entity.account, path, entity.name), facts, granted)

        await self.authorize_resource(find_resource)
        if tags:
            await self.authorize_resource(find_resource, f"Tag{api_name_of_kind(entity.kind)}")

    async def _policy_condition_keys(self) -> dict[str, str]:
        """Return the condition keys for the managed policy that the request attaches, detaches or sets as a boundary.

        The value is the ARN of the stored policy, because the ARN in the request may have a different path.
        """
        if self.action.startswith(("Attach", "Detach")):
            key, given = "iam:policyarn", self.required_parameter("PolicyArn")
        elif self.parameters.get("PermissionsBoundary") and self.action.startswith(("Create", "Put")):
            key, given = BOUNDARY_CONDITION_KEY, self.parameters["PermissionsBoundary"]
        else:
            return {}
        policy = parse_policy_arn(given, self.account)
        if (found := await self._find_entity(policy)) is not None:
            return {key: entity_arn(found.entity)}
        return {key: build_arn("policy", AWS_ACCOUNT, "/", policy.name) if policy.account == AWS_ACCOUNT else given}

    async def _find_entity(self, entity: Entity) -> EntityFound | None:
        with suppress_refused("NoSuchEntity"):
            return await self.read_for_authorization(GetEntity(entity))
        return None

    async def authorize_arn(self, resource: str = "*", facts: ConditionValues | None = None, action: str = "") -> None:
        """Check that the caller may perform an action on the resource with this ARN. Raises Refused (AccessDenied)
        otherwise."""

        async def find_resource() -> Resource:
            return Resource(resource, facts or {})

        await self.authorize_resource(find_resource, action)

    async def authorize_resource(self, find: FindResource, action: str = "") -> None:
        """Check that the caller may perform an action on the resource that `find` returns.

        `action` defaults to the request's own action. Raises Refused (AccessDenied) if the caller may not perform it.
        """
        await self.services.authorizer.authorize(f"{self.service}:{action or self.action}", find, self.call, self.facts)


def pagination_elements(marker: str | None) -> str:
    """Return the XML elements `IsTruncated` and `Marker`. `marker` is the start of the next page, or None on the last
    page."""
    return xml.boolean_element("IsTruncated", marker is not None) + xml.optional_element("Marker", marker)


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


def define_operation(
    handler: Handler, parameters: str = "", service: Service = "iam", *, public: bool = False
) -> Operation:
    """Build an Operation. `parameters` contains the accepted parameter names, separated by spaces."""
    return Operation(service, handler, frozenset(parameters.split()), public)
