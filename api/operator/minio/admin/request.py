"""A call of MinIO's admin API as handlers get it.

A call is a sequence of IAM's actions, each with its own decision. A call that fails in the middle can be repeated.
"""

from collections.abc import Awaitable, Callable, Mapping
from copy import replace
from dataclasses import dataclass, field

import msgspec

from api.core.access.authorization_state import Authority
from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.policies.condition_keys import CALL
from api.core.access.principal import Context, Facts
from api.core.events.notifications.targets import Targets
from api.core.kms.administration import KeyAdministration
from api.core.operations.operations import Operations
from api.operator.schema import StatusFacts
from api.protocols.iam.ldap.users import LdapUsers
from api.protocols.iam.protocol.arns import word_for
from api.protocols.iam.protocol.request import ITEMS_MAX, IamRequest, Services
from cluster.config import Config
from cluster.errors import Refused, suppress_refused
from cluster.text import decode_json
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.iam.model import Entity, EntityKind, Group, ManagedPolicy, User
from metaraft.protocol.iam.queries import EntityFound, GetEntity, ListEntities, ListMembers


@dataclass(frozen=True, slots=True)
class Components:
    """What handlers use."""

    iam: Services
    authorizer: Authorizer
    operations: Operations
    status: Callable[[], Awaitable[StatusFacts]]
    config: Config
    targets: Targets
    keys: KeyAdministration
    ldap: LdapUsers


@dataclass(slots=True)
class AdminRequest:
    """An authenticated call from the account of the root key. `call` belongs to its present action."""

    query: Mapping[str, list[str]]
    body: bytes = field(repr=False)
    call: Call
    facts: Facts
    parts: Components

    @property
    def root(self) -> str:
        """The canonical id of root's account."""
        return self.parts.iam.keyring.root

    @property
    def root_key(self) -> str:
        """The access key of root, which is the name of MinIO's root user."""
        return self.parts.iam.keyring.root_key

    @property
    def context(self) -> Context:
        """The condition keys, for decisions outside IAM."""
        return Context(str(self.facts["aws:sourceip"]), lambda: self.facts)

    def text(self, name: str) -> str:
        """A parameter that must be there. Raises Refused (InvalidArgument)."""
        if name not in self.query:
            raise Refused("InvalidArgument", f"the parameter {name} is missing")
        return self.query[name][0]

    def count_as(self, action: str) -> None:
        """Let an additional action of MinIO allow or deny the call."""
        self.facts = {**self.facts, CALL: (*self.facts[CALL], action)}

    def enables(self) -> bool:
        """The parameter `status`. Raises Refused (InvalidArgument)."""
        if (status := self.text("status")) not in ("enabled", "disabled"):
            raise Refused("InvalidArgument", f"status is {status[:40]!r}; it must be enabled or disabled")
        return status == "enabled"

    def json[T](self, shape: type[T]) -> T:
        """The body, in which null counts as missing. Raises Refused (InvalidArgument)."""
        try:
            given = decode_json(self.body, dict[str, object])
            return msgspec.convert({name: value for name, value in given.items() if value is not None}, shape)
        except (ValueError, msgspec.ValidationError) as error:
            raise Refused("InvalidArgument", f"the body is not valid: {error}") from None

    def entity(self, kind: EntityKind, name: str) -> Entity:
        """An entity of the account."""
        return Entity(kind, self.root, name)

    def iam(self, action: str, **given: str) -> IamRequest:
        """Begin the next action, as a request for a handler of IAM. Raises Refused (AccessDenied)."""
        session = self.call.principal.session
        if session is not None and not session.has_own_rights and (session.name or not self.parts.config.s3.like_minio):
            self.call.notes.refuse(reason := "session credentials of a user cannot call IAM")
            raise Refused("AccessDenied", reason)
        self.call = replace(self.call, authority=Authority())
        return IamRequest(action, given, self.call, self.facts, self.parts.iam)

    async def require_for_all(self, *actions: str) -> None:
        """Raises Refused (AccessDenied) unless the caller may do these actions of IAM with all entities."""
        for action in actions:
            await self.iam(action).authorize_arn()

    async def administer(self, action: str, resource: str = "*") -> None:
        """Raises Refused (AccessDenied) unless the caller has this action of administrators."""
        self.call.notes.attempt(action, resource)
        await self.parts.authorizer.administrators.require(action, self.call, self.context)

    async def read[A](self, query: Query[A]) -> A:
        """Run a query, without checking the permissions of the caller."""
        return await self.call.read(self.parts.iam.meta, query)

    async def find(self, kind: EntityKind, name: str) -> EntityFound | None:
        """The entity with exactly this name, without a decision. IAM ignores the letter case and MinIO does not, so a
        call for `Ann` must not change `ann`."""
        with suppress_refused("NoSuchEntity"):
            found = await self.read(GetEntity(self.entity(kind, name)))
            return found if found.entity.name == name else None
        return None

    async def get(self, kind: EntityKind, name: str, *actions: str) -> EntityFound:
        """An entity, if the caller may read it and do the `actions` with it. Raises Refused (AccessDenied; NoSuchUser,
        NoSuchGroup or NoSuchPolicy)."""
        for action in (f"Get{word_for(kind)}", *actions):
            await self.iam(action).authorize(self.entity(kind, name))
        if (found := await self.find(kind, name)) is None:
            raise Refused(f"NoSuch{word_for(kind)}", f"the {kind} {name[:128]!r} does not exist")
        return found

    async def existing(self, kind: EntityKind, name: str) -> EntityFound:
        """An entity that the next action decides about. If it is missing, a caller who may read it gets Refused with
        NoSuchUser, NoSuchGroup or NoSuchPolicy, and any other caller gets AccessDenied."""
        return await self.find(kind, name) or await self.get(kind, name)

    async def entities(self, kind: EntityKind) -> list[User | Group | ManagedPolicy]:
        """All users, groups or policies, without a decision."""
        return await self._pages(lambda after: ListEntities(kind, self.root, after=after, limit=ITEMS_MAX))

    async def members(self, entity: Entity) -> list[User | Group | ManagedPolicy]:
        """The users of a group, or the users and groups with a policy, without a decision."""
        with suppress_refused("NoSuchEntity"):  # a built-in policy is stored when it is first attached
            return await self._pages(lambda after: ListMembers(entity, after=after, limit=ITEMS_MAX))
        return []

    async def _pages(self, query: Callable[[str], ListEntities | ListMembers]) -> list[User | Group | ManagedPolicy]:
        found: list[User | Group | ManagedPolicy] = []
        after: str | None = ""
        while after is not None:
            page = await self.read(query(after))
            found += [*page.users, *page.groups, *page.policies]
            after = page.next_after
        return [one for one in found if one.account == self.root]


@dataclass(frozen=True, slots=True)
class Route:
    """A handler, which returns bytes, a value for JSON or None, and whether request and response are encrypted."""

    handler: Callable[[AdminRequest], Awaitable[object]]
    decrypts: bool = False
    encrypts: bool = False
    status: int = 200
    headers: tuple[tuple[str, str], ...] = ()


type Routes = dict[str, Route]
"""By the method and the end of the path, such as `PUT add-user`."""
