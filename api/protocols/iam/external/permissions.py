"""Reads the policies of an external user (one from LDAP or OpenID Connect)."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from api.core.access.identities import compile_stored_policy
from api.core.access.policies.decision import AttachedPolicy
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
class PermissionCollector:
    """Collects the policies and the condition key values (`facts`) of an LDAP or OpenID Connect user.

    The policies are read from `account`, which is the root account. `subjects` identifies the IAM entities whose
    changes invalidate the collected permissions. `unknown` lists the condition keys whose values are not available. The
    methods raise Unavailable if the metadata cannot be read.
    """

    meta: Metadata
    account: str
    deadline: float
    policies: list[AttachedPolicy] = field(default_factory=list)
    subjects: set[Subject] = field(default_factory=set)
    facts: dict[str, str | tuple[str, ...]] = field(default_factory=dict)
    unknown: set[str] = field(default_factory=set)
    boundary: Policy | None = None
    rates: Rates | None = None

    async def add_named_policies(self, names: Iterable[str], source: str, *, required: bool = True) -> None:
        """Add the managed policies with these names. `source` describes where the names come from, for messages.

        If `required` is set, a missing policy raises Refused (AccessDenied), because the policy might have contained a
        Deny.
        """
        for name in names:
            self.record_entity_dependency("policy", name)
            if (document := await read_policy_document(self.meta, self.account, name, self.deadline)) is not None:
                self.policies.append(
                    AttachedPolicy(f"policy {name} of {source}", compile_stored_policy(document, "identity"))
                )
            elif required:
                raise Refused("AccessDenied", f"{source} refers to the policy {name}, which does not exist")

    async def add_user_or_group_policies(self, kind: EntityKind, name: str) -> None:
        """Add the policies, boundary, rate limits and groups of a user or group. Does nothing if the entity does not
        exist."""
        entity, found = self.record_entity_dependency(kind, name), None
        with suppress_refused("NoSuchEntity"):
            found = await self.meta.read(GetEntity(entity), deadline=self.deadline)
        if found is None:
            return
        managed = [(Entity("policy", one.account, one.name), "") for one in found.attached]
        for owner, inline in (*managed, *((entity, one) for one in found.inline)):
            if (policy := await self._read_policy(owner, inline)) is not None:
                self.policies.append(AttachedPolicy(f"policy {inline or owner.name} of {kind} {name}", policy))
        if found.user is not None:
            self.rates = found.user.rates
        if found.boundary is not None:
            self.boundary = await self._read_policy(Entity("policy", found.boundary.account, found.boundary.name))
        for group in found.groups:
            await self.add_user_or_group_policies("group", group.name)

    async def list_entity_names(self, kind: EntityKind) -> set[str]:
        """Return the names of all groups or all policies in the account."""
        names = set[str]()
        after: str | None = ""
        while after is not None:
            query = ListEntities(kind, self.account, after=after, limit=ITEMS_MAX)
            page = await self.meta.read(query, deadline=self.deadline)
            names |= {one.name for one in page.groups} | {one.name for one in page.policies}
            after = page.next_after
        return names

    def record_entity_dependency(self, kind: EntityKind, name: str) -> Entity:
        """Record that creating or changing an IAM entity invalidates the external user's collected permissions, and
        return the entity."""
        self.subjects.add(entity_subject(entity := Entity(kind, self.account, name)))
        return entity

    async def _read_policy(self, owner: Entity, inline: str = "") -> Policy | None:
        """Read and compile a policy, and record that the external user's collected permissions depend on it.

        Returns None if the policy has just been deleted. The recorded dependency then invalidates the collected
        permissions.
        """
        self.subjects.add(entity_subject(owner))
        with suppress_refused("NoSuchEntity"):
            found = await self.meta.read(GetPolicyDocument(owner, inline), deadline=self.deadline)
            return compile_stored_policy(found.document, "identity")
        return None


async def read_policy_document(meta: Metadata, account: str, name: str, deadline: float) -> str | None:
    """Return the document of the account's policy with this name, or else of the built-in policy, or else None."""
    with suppress_refused("NoSuchEntity"):
        return (await meta.read(GetPolicyDocument(Entity("policy", account, name)), deadline=deadline)).document
    return DOCUMENTS[name][1] if name in DOCUMENTS else None
