"""Reads the policies of an external user."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from api.core.access.identities import compiled
from api.core.access.policies.decision import Attached
from api.core.access.policies.document import Policy
from api.protocols.iam.entities.aws_policies import DOCUMENTS
from api.protocols.iam.protocol.request import ITEMS_MAX
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.client import Metadata
from metaraft.protocol.iam.changes import Subject, entity_subject
from metaraft.protocol.iam.model import Entity, EntityKind
from metaraft.protocol.iam.queries import GetEntity, GetPolicyDocument, ListEntities
from metaraft.protocol.iam.rates import Rates


@dataclass(slots=True)
class Rights:
    """Collects policies of root's `account`, the `subjects` that they rest on, and the user's condition keys. `unknown`
    has the keys whose values are not at hand. All methods raise Unavailable."""

    meta: Metadata
    account: str
    deadline: float
    policies: list[Attached] = field(default_factory=list)
    subjects: set[Subject] = field(default_factory=set)
    facts: dict[str, str | tuple[str, ...]] = field(default_factory=dict)
    unknown: set[str] = field(default_factory=set)
    boundary: Policy | None = None
    rates: Rates | None = None

    async def add_named(self, names: Iterable[str], source: str, *, required: bool = True) -> None:
        """Raises Refused (AccessDenied) for a missing policy that is `required`, because it may be one that denies."""
        for name in names:
            self.rest_on("policy", name)
            if (document := await policy_document(self.meta, self.account, name, self.deadline)) is not None:
                self.policies.append(Attached(f"policy {name} of {source}", compiled(document, "identity")))
            elif required:
                raise Refused("AccessDenied", f"{source} names the policy {name}, which does not exist")

    async def add_entity(self, kind: EntityKind, name: str) -> None:
        """Add all that applies to a user or group, if it exists."""
        entity, found = self.rest_on(kind, name), None
        with suppress_refused("NoSuchEntity"):
            found = await self.meta.read(GetEntity(entity), deadline=self.deadline)
        if found is None:
            return
        managed = [(Entity("policy", one.account, one.name), "") for one in found.attached]
        for owner, inline in (*managed, *((entity, one) for one in found.inline)):
            if (policy := await self._document(owner, inline)) is not None:
                self.policies.append(Attached(f"policy {inline or owner.name} of {kind} {name}", policy))
        if found.user is not None:
            self.rates = found.user.rates
        if found.boundary is not None:
            self.boundary = await self._document(Entity("policy", found.boundary.account, found.boundary.name))
        for group in found.groups:
            await self.add_entity("group", group.name)

    async def names_of(self, kind: EntityKind) -> set[str]:
        """The names of all groups or policies of the account."""
        names = set[str]()
        after: str | None = ""
        while after is not None:
            query = ListEntities(kind, self.account, after=after, limit=ITEMS_MAX)
            page = await self.meta.read(query, deadline=self.deadline)
            names |= {one.name for one in page.groups} | {one.name for one in page.policies}
            after = page.next_after
        return names

    def rest_on(self, kind: EntityKind, name: str) -> Entity:
        """Note that a change of an entity, or its creation, voids these permissions."""
        self.subjects.add(entity_subject(entity := Entity(kind, self.account, name)))
        return entity

    async def _document(self, owner: Entity, inline: str = "") -> Policy | None:
        """None if the policy was deleted meanwhile. Its subject then voids these permissions."""
        self.subjects.add(entity_subject(owner))
        with suppress_refused("NoSuchEntity"):
            found = await self.meta.read(GetPolicyDocument(owner, inline), deadline=self.deadline)
            return compiled(found.document, "identity")
        return None


async def policy_document(meta: Metadata, account: str, name: str, deadline: float) -> str | None:
    """The document of an account's policy, or else of the built-in policy with this name."""
    with suppress_refused("NoSuchEntity"):
        return (await meta.read(GetPolicyDocument(Entity("policy", account, name)), deadline=deadline)).document
    return DOCUMENTS[name][1] if name in DOCUMENTS else None
