"""The request that a handler of MinIO's admin API receives.

An admin call runs as a sequence of IAM actions, each of which is authorized separately. A call that fails midway can
safely be retried.
"""

from collections.abc import Awaitable, Callable, Mapping
from copy import replace
from dataclasses import dataclass, field

import msgspec

from api.core.access.authorization_state import AuthorizationState
from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.policies.condition_keys import MINIO_ACTION_KEY
from api.core.access.principal import ConditionValues, Context
from api.core.events.notifications.targets import Targets
from api.core.kms.administration import KeyAdministration
from api.core.operations.operations import Operations
from api.operator.schema import StatusFacts
from api.protocols.iam.ldap.users import LdapUsers
from api.protocols.iam.protocol.arns import api_name_of_kind
from api.protocols.iam.protocol.request import ITEMS_MAX, IamRequest, IamServices
from cluster.config import Config
from cluster.errors import Refused, suppress_refused
from cluster.text import decode_json
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.iam.model import Entity, EntityKind, Group, ManagedPolicy, User
from metaraft.protocol.iam.queries import EntityFound, GetEntity, ListEntities, ListEntityMembers


@dataclass(frozen=True, slots=True)
class AdminComponents:
    """The dependencies of the admin API's handlers."""

    iam: IamServices
    authorizer: Authorizer
    operations: Operations
    status: Callable[[], Awaitable[StatusFacts]]
    config: Config
    targets: Targets
    keys: KeyAdministration
    ldap: LdapUsers


@dataclass(slots=True)
class AdminRequest:
    """An authenticated admin call from the root key's account. `call` is the context of the IAM action currently
    running."""

    query: Mapping[str, list[str]]
    body: bytes = field(repr=False)
    call: Call
    facts: ConditionValues
    parts: AdminComponents

    @property
    def root_account(self) -> str:
        """The canonical id of the root account."""
        return self.parts.iam.keyring.root

    @property
    def root_key(self) -> str:
        """The root access key, which MinIO's clients see as the name of the root user."""
        return self.parts.iam.keyring.root_key

    @property
    def context(self) -> Context:
        """The request's condition keys, for authorization checks outside IAM."""
        return Context(str(self.facts["aws:sourceip"]), lambda: self.facts)

    def required_parameter(self, name: str) -> str:
        """Return a required query parameter. Raises Refused (InvalidArgument) if it is missing."""
        if name not in self.query:
            raise Refused("InvalidArgument", f"the parameter {name} is missing")
        return self.query[name][0]

    def add_minio_action(self, action: str) -> None:
        """Add `action` to the MinIO policy actions that can allow or deny this admin call."""
        self.facts = {**self.facts, MINIO_ACTION_KEY: (*self.facts[MINIO_ACTION_KEY], action)}

    def is_status_enabled(self) -> bool:
        """Return whether the query parameter `status` is `enabled`. Raises Refused (InvalidArgument) if it is
        invalid."""
        if (status := self.required_parameter("status")) not in ("enabled", "disabled"):
            raise Refused("InvalidArgument", f"status is {status[:40]!r}; it must be enabled or disabled")
        return status == "enabled"

    def decode_body[T](self, shape: type[T]) -> T:
        """Decode the JSON body, treating null fields as absent. Raises Refused (InvalidArgument) if it is invalid."""
        try:
            given = decode_json(self.body, dict[str, object])
            return msgspec.convert({name: value for name, value in given.items() if value is not None}, shape)
        except (ValueError, msgspec.ValidationError) as error:
            raise Refused("InvalidArgument", f"the JSON body of the request is not valid: {error}") from None

    def entity(self, kind: EntityKind, name: str) -> Entity:
        """Return a reference to the entity with this name in the root account."""
        return Entity(kind, self.root_account, name)

    def iam_request(self, action: str, **given: str) -> IamRequest:
        """Start the next IAM action of this call, and return it as a request for an IAM handler.

        Raises Refused (AccessDenied) if the caller's session credentials may not call IAM.
        """
        session = self.call.principal.session
        if (
            session is not None
            and not session.is_role_or_external_user
            and (session.name or not self.parts.config.s3.like_minio)
        ):
            self.call.notes.record_denial(reason := "a user's temporary credentials cannot call IAM")
            raise Refused("AccessDenied", reason)
        self.call = replace(self.call, authorization=AuthorizationState())
        return IamRequest(action, given, self.call, self.facts, self.parts.iam)

    async def authorize_on_all_entities(self, *actions: str) -> None:
        """Check that the caller may perform these IAM actions on all entities. Raises Refused (AccessDenied)
        otherwise."""
        for action in actions:
            await self.iam_request(action).authorize_arn()

    async def authorize_admin_action(self, action: str, resource: str = "*") -> None:
        """Check that the caller may perform a cluster administration action. Raises Refused (AccessDenied) otherwise.

        An empty action requires root.
        """
        self.call.notes.record_action(action, resource)
        await self.parts.authorizer.administrators.require(action, self.call, self.context)

    async def read[A](self, query: Query[A]) -> A:
        """Run a metadata query, without checking the permissions of the admin call's sender."""
        return await self.call.read(self.parts.iam.meta, query)

    async def find_entity(self, kind: EntityKind, name: str) -> EntityFound | None:
        """Return the entity with exactly this name, or None, without an authorization check.

        IAM names are case-insensitive but MinIO's are not, so a call for `Ann` must not change `ann`.
        """
        with suppress_refused("NoSuchEntity"):
            found = await self.read(GetEntity(self.entity(kind, name)))
            return found if found.entity.name == name else None
        return None

    async def get_authorized_entity(self, kind: EntityKind, name: str, *actions: str) -> EntityFound:
        """Check that the caller may read an entity and perform `actions` on it, and return the entity.

        Raises Refused: AccessDenied, or NoSuchUser, NoSuchGroup or NoSuchPolicy if the entity does not exist.
        """
        for action in (f"Get{api_name_of_kind(kind)}", *actions):
            await self.iam_request(action).authorize(self.entity(kind, name))
        if (found := await self.find_entity(kind, name)) is None:
            raise Refused(f"NoSuch{api_name_of_kind(kind)}", f"the {kind} {name[:128]!r} does not exist")
        return found

    async def require_entity(self, kind: EntityKind, name: str) -> EntityFound:
        """Return an IAM entity that must exist. The caller's permissions are checked by the IAM action that follows.

        If it is missing, raises Refused: NoSuchUser, NoSuchGroup or NoSuchPolicy if the caller may read it, otherwise
        AccessDenied.
        """
        return await self.find_entity(kind, name) or await self.get_authorized_entity(kind, name)

    async def list_entities(self, kind: EntityKind) -> list[User | Group | ManagedPolicy]:
        """Return all users, groups or policies of the account, without an authorization check."""
        return await self._read_all_pages(
            lambda after: ListEntities(kind, self.root_account, after=after, limit=ITEMS_MAX)
        )

    async def list_entity_members(self, entity: Entity) -> list[User | Group | ManagedPolicy]:
        """Return the users in a group, or the users and groups that have a policy, without an authorization check."""
        with suppress_refused("NoSuchEntity"):  # a built-in policy is not stored until it is first attached
            return await self._read_all_pages(lambda after: ListEntityMembers(entity, after=after, limit=ITEMS_MAX))
        return []

    async def _read_all_pages(
        self, query: Callable[[str], ListEntities | ListEntityMembers]
    ) -> list[User | Group | ManagedPolicy]:
        found: list[User | Group | ManagedPolicy] = []
        after: str | None = ""
        while after is not None:
            page = await self.read(query(after))
            found += [*page.users, *page.groups, *page.policies]
            after = page.next_after
        return [one for one in found if one.account == self.root_account]


@dataclass(frozen=True, slots=True)
class Route:
    """An admin API route: its handler, and whether the request and response bodies are encrypted.

    The handler returns bytes, a value to encode as JSON, or None.
    """

    handler: Callable[[AdminRequest], Awaitable[object]]
    decrypts: bool = False
    encrypts: bool = False
    status: int = 200
    headers: tuple[tuple[str, str], ...] = ()


type Routes = dict[str, Route]
"""Routes keyed by the HTTP method and the end of the path, such as `PUT add-user`."""
