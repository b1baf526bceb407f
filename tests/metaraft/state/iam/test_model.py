"""Any commands on users, groups, roles and policies, next to plain dictionaries.

A command succeeds if the model says so, an access key gets the policies that the model has for it, and the rows match
each other.
"""

from dataclasses import dataclass, field

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from metaraft.check.iam import find_iam_errors
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.iam.commands import (
    AddAccessKey,
    AttachPolicy,
    ChangePolicyVersion,
    CreateGroup,
    CreatePolicyVersion,
    CreateUser,
    DeleteEntity,
    RemoveUser,
    RenameEntity,
    SetBoundary,
    SetInlinePolicy,
    SetMembership,
)
from metaraft.protocol.iam.model import AccessKey, EntityKind, Group, User
from metaraft.protocol.iam.queries import GetIdentity, IdentityFound
from tests.examples import examples
from tests.metaraft.metadata import Metadata
from tests.metaraft.state.iam.entities import ACCOUNT, entity, policy

NAMES = st.sampled_from(["a", "b"])
KINDS = st.sampled_from(["user", "group"])
ANY_KIND = st.sampled_from(["user", "group", "policy"])


@dataclass(eq=False)
class Policy:
    """A managed policy: its documents by number, and the default one."""

    documents: dict[int, str]
    newest: int = 1
    default: int = 1


@dataclass(eq=False)
class Holder:
    """A user or group."""

    inline: dict[str, str] = field(default_factory=dict)
    attached: list[Policy] = field(default_factory=list)
    groups: list[Holder] = field(default_factory=list)
    boundary: Policy | None = None
    keys: list[str] = field(default_factory=list)

    def documents(self) -> list[str]:
        own = [self.inline[name] for name in sorted(self.inline)]
        return own + [one.documents[one.default] for one in self.attached]


class World(RuleBasedStateMachine):
    """The state machine next to a model."""

    def __init__(self) -> None:
        super().__init__()
        self.metadata = Metadata()
        self.holders: dict[EntityKind, dict[str, Holder]] = {"user": {}, "group": {}}
        self.policies: dict[str, Policy] = {}
        self.number = 0

    def next(self, what: str) -> str:
        """A name that was not used before."""
        self.number += 1
        return f"{what}{self.number}"

    def expect(self, command: Command, possible: object) -> bool:
        """Apply a command that must succeed if it is possible; returns whether it is."""
        assert isinstance(self.metadata.do(command), Done) == bool(possible), command
        return bool(possible)

    @rule(kind=KINDS, name=NAMES)
    def create(self, kind: EntityKind, name: str) -> None:
        new_id = self.next("id")
        user = User(name, new_id, "", "", account=ACCOUNT)
        command = CreateUser(user) if kind == "user" else CreateGroup(Group(new_id, ACCOUNT, name))
        if self.expect(command, name not in self.holders[kind]):
            self.holders[kind][name] = Holder()

    @rule(name=NAMES)
    def create_policy(self, name: str) -> None:
        command = policy(name, self.next("document"))
        if self.expect(command, name not in self.policies):
            self.policies[name] = Policy({1: command.document})

    @rule(name=NAMES)
    def add_key(self, name: str) -> None:
        access_key = self.next("AK")
        user = self.holders["user"].get(name)
        if self.expect(AddAccessKey(AccessKey(access_key, name, b"s"), account=ACCOUNT), user):
            user.keys.append(access_key)

    @rule(kind=KINDS, name=NAMES, renamed=NAMES)
    def rename(self, kind: EntityKind, name: str, renamed: str) -> None:
        holders = self.holders[kind]
        possible = name in holders and (renamed == name or renamed not in holders)
        if self.expect(RenameEntity(entity(kind, name), name=renamed), possible):
            holders[renamed] = holders.pop(name)

    @rule(kind=ANY_KIND, name=NAMES)
    def delete(self, kind: EntityKind, name: str) -> None:
        if kind == "policy":
            found = self.policies.get(name)
            every = [holder for holders in self.holders.values() for holder in holders.values()]
            used = any(found in (*holder.attached, holder.boundary) for holder in every)
            if self.expect(DeleteEntity(entity(kind, name)), found and not used and len(found.documents) == 1):
                del self.policies[name]
            return
        holder = self.holders[kind].get(name)
        used = holder and (holder.inline or holder.attached or holder.groups or holder.keys)
        used = used or any(holder in user.groups for user in self.holders["user"].values())
        if self.expect(DeleteEntity(entity(kind, name)), holder and not used):
            del self.holders[kind][name]

    @rule(name=NAMES)
    def remove_user(self, name: str) -> None:
        self.expect(RemoveUser(name), self.holders["user"].pop(name, None))

    @rule(group=NAMES, name=NAMES, member=st.booleans())
    def change_member(self, group: str, name: str, member: bool) -> None:
        user, found = self.holders["user"].get(name), self.holders["group"].get(group)
        possible = user and found and (member or found in user.groups)
        if self.expect(SetMembership(ACCOUNT, group, name, member=member), possible):
            user.groups = [one for one in user.groups if member or one is not found]
            if member and found not in user.groups:
                user.groups.append(found)

    @rule(kind=KINDS, name=NAMES, which=NAMES, attached=st.booleans())
    def attach(self, kind: EntityKind, name: str, which: str, attached: bool) -> None:
        holder, found = self.holders[kind].get(name), self.policies.get(which)
        possible = holder and found and (attached or found in holder.attached)
        if self.expect(AttachPolicy(entity(kind, name), entity("policy", which), attached=attached), possible):
            holder.attached = [one for one in holder.attached if attached or one is not found]
            if attached and found not in holder.attached:
                holder.attached.append(found)

    @rule(name=NAMES, which=st.one_of(st.none(), NAMES))
    def set_boundary(self, name: str, which: str | None) -> None:
        user, found = self.holders["user"].get(name), self.policies.get(which or "")
        possible = user and (user.boundary if which is None else found)
        if self.expect(SetBoundary(entity("user", name), which and entity("policy", which)), possible):
            user.boundary = found

    @rule(kind=KINDS, name=NAMES, which=NAMES, write=st.booleans())
    def set_inline(self, kind: EntityKind, name: str, which: str, write: bool) -> None:
        holder, document = self.holders[kind].get(name), self.next("inline") if write else None
        possible = holder and (write or which in holder.inline)
        if self.expect(SetInlinePolicy(entity(kind, name), which, document), possible):
            holder.inline.pop(which, None)
            if document is not None:
                holder.inline[which] = document

    @rule(name=NAMES, default=st.booleans())
    def add_version(self, name: str, default: bool) -> None:
        found, document = self.policies.get(name), self.next("document")
        command = CreatePolicyVersion(entity("policy", name), document, default=default)
        if self.expect(command, found and len(found.documents) < 5):
            found.newest += 1
            found.documents[found.newest] = document
            found.default = found.newest if default else found.default

    @rule(name=NAMES, number=st.integers(1, 4), delete=st.booleans())
    def change_version(self, name: str, number: int, delete: bool) -> None:
        found = self.policies.get(name)
        possible = found and number in found.documents and not (delete and number == found.default)
        if self.expect(ChangePolicyVersion(entity("policy", name), number, delete=delete), possible):
            if delete:
                del found.documents[number]
            else:
                found.default = number

    @rule()
    def restart(self) -> None:
        self.metadata.restart()

    @invariant()
    def rows_match_each_other(self) -> None:
        assert list(find_iam_errors(self.metadata.rows)) == []

    @invariant()
    def each_key_has_the_policies_of_its_user_and_groups(self) -> None:
        for name, user in self.holders["user"].items():
            expected = [document for holder in (user, *user.groups) for document in holder.documents()]
            for access_key in user.keys:
                found = self.metadata.ask(GetIdentity(access_key))
                assert isinstance(found, IdentityFound)
                assert (found.user.name, [one.document for one in found.policies]) == (name, expected)
                boundary = user.boundary and user.boundary.documents[user.boundary.default]
                assert (found.boundary and found.boundary.document) == boundary


World.TestCase.settings = settings(max_examples=examples(50), stateful_step_count=30)
TestWorld = World.TestCase
