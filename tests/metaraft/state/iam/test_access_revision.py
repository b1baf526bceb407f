"""The access revision rises with each change of who may do what, and only then."""

import msgspec
import pytest

from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetBucketSetting, SetVersioning
from metaraft.protocol.commands.objects import SetAcl, SetTags
from metaraft.protocol.commands.steward import RaiseLevel
from metaraft.protocol.iam.changes import bucket_subject, user_subject
from metaraft.protocol.iam.commands import (
    AddAccessKey,
    AddUser,
    AttachPolicy,
    ChangeAccessKey,
    ChangePolicyVersion,
    ChangeRole,
    CreateGroup,
    CreatePolicyVersion,
    CreateRole,
    CreateUser,
    DeleteEntity,
    RemoveAccessKey,
    RemoveUser,
    RenameEntity,
    ReportKeyUse,
    SetBoundary,
    SetInlinePolicy,
    SetMembership,
    TagEntity,
)
from metaraft.protocol.iam.model import ACCESS_SETTINGS, AccessKey, Grant, Group, KeyUse, Role, User
from metaraft.protocol.iam.queries import GetIdentity, IdentityFound
from metaraft.protocol.queries import QueryRequest
from metaraft.protocol.queries.buckets import BucketAccessFound, GetBucketAccess
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.results import Failed
from metaraft.query.dispatch import run_query
from metaraft.rows.lookups import access_changes
from metaraft.rows.schema import ACCESS_CHANGES_KEY, STATE_KEY
from tests.metaraft.metadata import COPIES, Metadata, put, with_bucket
from tests.metaraft.state.iam.entities import ACCOUNT, entity, policy, with_account

ANN = AddUser(User("ann", ACCOUNT, "", ""), AccessKey("AKann", "ann", b"sealed"))
BEN, DEV, READ = entity("user", "ben"), entity("group", "dev"), entity("policy", "read")


def revision(metadata: Metadata) -> int:
    """As every read returns it."""
    return run_query(metadata.rows, msgspec.msgpack.encode(QueryRequest(1, GetSpace())), 10).access_revision


def prepared() -> Metadata:
    metadata = with_bucket(with_account())
    metadata.do(put("k"))
    metadata.do(AttachPolicy(entity("role", "web"), entity("policy", "write")))
    metadata.do(CreatePolicyVersion(READ, "second"))
    return metadata


@pytest.mark.parametrize(
    "command",
    [
        AddUser(User("dora", "id-dora", "", ""), AccessKey("AKdora", "dora", b"sealed")),
        CreateUser(User("dora", "U-dora", "", "", account=ACCOUNT)),
        RemoveUser("ben"),
        AddAccessKey(AccessKey("AK2", "ben", b"sealed")),
        RemoveAccessKey("AKben"),
        ChangeAccessKey("AKben", active=False),
        CreateGroup(Group("G-new", ACCOUNT, "new")),
        CreateRole(Role("R-new", ACCOUNT, "new", "")),
        policy("new"),
        DeleteEntity(DEV),
        RenameEntity(BEN, path="/eu/"),
        ChangeRole(ACCOUNT, "web", trust_policy="x"),
        TagEntity(BEN, {"a": "b"}),
        SetMembership(ACCOUNT, "dev", "ben"),
        SetInlinePolicy(BEN, "own", "{}"),
        AttachPolicy(BEN, READ),
        AttachPolicy(entity("role", "web"), entity("policy", "write"), attached=False),
        SetBoundary(BEN, READ),
        CreatePolicyVersion(READ, "x"),
        ChangePolicyVersion(READ, 2),
        CreateBucket("new", "owner", COPIES),
        DeleteBucket("empty"),
        *(SetBucketSetting("b", name, b"x") for name in ACCESS_SETTINGS),
    ],
    ids=lambda command: type(command).__name__,
)
def test_a_change_of_access_raises_it_once_for_each_subject_and_a_refused_command_does_not(command: Command) -> None:
    metadata = prepared()
    metadata.do(CreateBucket("empty", "owner", COPIES))
    before = revision(metadata)
    assert not isinstance(metadata.do(command), Failed)
    after = before + (2 if isinstance(command, AddUser) else 1)  # a user and a key
    assert revision(metadata) == after
    assert len(access_changes(metadata.rows).subjects_changed_after_revision(before)) == after - before
    metadata.do(RemoveUser("nobody"))
    metadata.restart()
    assert revision(metadata) == after


@pytest.mark.parametrize(
    "command",
    [
        put("l"),
        SetTags("b", "k", {"a": "b"}),
        SetAcl("b", "k", (Grant("x", "READ"),)),
        SetVersioning("b", "enabled"),
        SetBucketSetting("b", "cors", b"x"),
        SetBucketSetting("b", ACCESS_SETTINGS[0], None),
        ReportKeyUse({"AKben": KeyUse(1)}),
        ChangeAccessKey("AKben", active=True),
    ],
    ids=lambda command: type(command).__name__,
)
def test_other_changes_do_not_raise_it(command: Command) -> None:
    metadata = prepared()
    before = revision(metadata)
    assert not isinstance(metadata.do(command), Failed)
    assert revision(metadata) == before


def test_it_is_unknown_at_level_1_whose_rows_keep_their_format() -> None:
    metadata = Metadata(level=1)
    metadata.do(ANN)
    with_bucket(metadata)
    metadata.do(SetBucketSetting("b", ACCESS_SETTINGS[0], b"x"))
    assert revision(metadata) == 0
    assert len(msgspec.msgpack.decode(metadata.rows.get(STATE_KEY) or b"")) == 6
    found = metadata.ask(GetIdentity("AKann"))
    assert isinstance(found, IdentityFound)
    assert (found.access_revision, found.policies, found.key.active) == (0, (), True)
    metadata.do(RaiseLevel(2))
    assert revision(metadata) == 1
    metadata.do(RaiseLevel(2))
    assert revision(metadata) == 1


def test_level_2_stores_no_subjects() -> None:
    metadata = with_bucket(Metadata(level=2))
    before = revision(metadata)
    metadata.do(ANN)
    assert (revision(metadata), metadata.rows.get(ACCESS_CHANGES_KEY)) == (before + 1, None)


def test_a_read_returns_the_changes_that_its_client_does_not_know() -> None:
    metadata = prepared()
    known = revision(metadata)
    metadata.do(CreateBucket("new", "owner", COPIES))
    metadata.do(RemoveUser("ben"))
    changes = (bucket_subject("new"), user_subject("ben"))
    for since, expected in ((0, ()), (known, changes), (known + 1, changes[1:]), (known + 2, ())):
        request = msgspec.msgpack.encode(QueryRequest(1, GetSpace(), since))
        assert run_query(metadata.rows, request, 10).access_changes == expected


def test_one_read_has_all_that_a_bucket_says_about_access() -> None:
    metadata = prepared()
    metadata.do(SetBucketSetting("b", "policy", b"{}"))
    metadata.do(SetBucketSetting("b", "ownership", b"o"))
    metadata.do(SetBucketSetting("b", "cors", b"c"))
    found = metadata.ask(GetBucketAccess("b"))
    assert isinstance(found, BucketAccessFound)
    assert (found.bucket.name, found.settings) == ("b", {"policy": b"{}", "ownership": b"o"})
    assert found.access_revision == revision(metadata)
