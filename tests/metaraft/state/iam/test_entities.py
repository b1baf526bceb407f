"""Users, groups and roles of an account: what the calls of IAM do with them."""

import msgspec
import pytest

from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.iam.commands import (
    AddAccessKey,
    AddUser,
    AttachPolicy,
    ChangeRole,
    CreateGroup,
    CreateRole,
    CreateUser,
    DeleteEntity,
    JoinAccount,
    RemoveAccessKey,
    RemoveUser,
    RenameEntity,
    SetInlinePolicy,
    SetMembership,
    TagEntity,
)
from metaraft.protocol.iam.model import AccessKey, Entity, Group, Role, User
from metaraft.protocol.iam.queries import (
    AccessKeysFound,
    EntitiesFound,
    EntityFound,
    GetEntity,
    ListAccessKeys,
    ListEntities,
    ListEntityMembers,
)
from metaraft.protocol.queries.users import AccessKeyFound, GetAccessKey
from tests.metaraft.metadata import START_MS, Metadata, error_code
from tests.metaraft.state.iam.entities import ACCOUNT, done, entity, with_account


def found(metadata: Metadata, place: Entity) -> EntityFound:
    answer = metadata.ask(GetEntity(place))
    assert isinstance(answer, EntityFound), answer
    return answer


def listed(metadata: Metadata, query: Query, rows_max: int = 10_000) -> tuple[list[str], str | None]:
    answer = metadata.ask(query, rows_max=rows_max)
    assert isinstance(answer, EntitiesFound), answer
    return [one.name for one in (*answer.users, *answer.groups, *answer.roles, *answer.policies)], answer.next_after


def test_an_account_lists_its_entities_by_kind_and_not_its_root_user() -> None:
    metadata = with_account()
    done(metadata, CreateGroup(Group("G-x", "operator", "other")))
    assert listed(metadata, ListEntities("user", ACCOUNT)) == (["ben", "carl"], None)
    assert listed(metadata, ListEntities("group", ACCOUNT)) == (["dev", "ops"], None)
    assert listed(metadata, ListEntities("role", ACCOUNT)) == (["web"], None)
    assert listed(metadata, ListEntities("policy", ACCOUNT)) == (["read", "write"], None)
    assert listed(metadata, ListEntities("group", "operator")) == (["other"], None)
    assert listed(metadata, ListEntities("group", "")) == ([], None)


def test_listings_have_pages_and_can_be_restricted_to_a_path() -> None:
    metadata = with_account()
    done(metadata, CreateGroup(Group("G-1", ACCOUNT, "eu", path="/eu/")))
    assert listed(metadata, ListEntities("group", ACCOUNT, limit=2)) == (["dev", "eu"], "eu")
    assert listed(metadata, ListEntities("group", ACCOUNT, after="eu")) == (["ops"], None)
    assert listed(metadata, ListEntities("group", ACCOUNT, path="/eu")) == (["eu"], None)
    assert listed(metadata, ListEntities("group", ACCOUNT, path="/eu"), rows_max=1) == ([], "dev")
    assert listed(metadata, ListEntities("group", ACCOUNT, after="z" * 5000)) == ([], None)


def test_a_root_user_is_found_only_without_an_account() -> None:
    metadata = with_account()
    assert found(metadata, entity("user", "ann", "")).user.canonical_id == ACCOUNT
    for place in (entity("user", "ann"), entity("user", "ben", "operator"), entity("role", "x"), entity("role", "")):
        assert error_code(metadata.ask(GetEntity(place))) == "NoSuchEntity"
    assert metadata.code(AddAccessKey(AccessKey("AK2", "ann", b"s"), account=ACCOUNT)) == "NoSuchUser"
    assert metadata.code(DeleteEntity(entity("user", "ann"))) == "NoSuchEntity"


def test_a_user_keeps_keys_groups_and_policies_when_it_is_renamed() -> None:
    metadata = with_account()
    done(
        metadata,
        SetMembership(ACCOUNT, "dev", "ben"),
        AttachPolicy(entity("user", "ben"), entity("policy", "read")),
        SetInlinePolicy(entity("user", "ben"), "own", "{}"),
        RenameEntity(entity("user", "ben"), name="bert", path="/eu/"),
    )
    after = found(metadata, entity("user", "bert"))
    assert (after.user.path, after.user.created_ms) == ("/eu/", START_MS)
    assert ([one.name for one in after.groups], [one.name for one in after.attached]) == (["dev"], ["read"])
    assert after.inline == ("own",)
    assert listed(metadata, ListEntityMembers(entity("group", "dev"))) == (["bert"], None)
    key = metadata.ask(GetAccessKey("AKben"))
    assert isinstance(key, AccessKeyFound)
    assert (key.key.user, key.user.name) == ("bert", "bert")
    assert metadata.code(RenameEntity(entity("user", "bert"), name="carl")) == "EntityAlreadyExists"
    assert metadata.code(RenameEntity(entity("user", "bert"), name="ann")) == "EntityAlreadyExists"
    assert metadata.code(RenameEntity(entity("user", "bert"), name="n" * 129)) == "BadEntity"


def test_a_root_user_can_be_renamed_and_keeps_its_account() -> None:
    metadata = with_account()
    done(metadata, RenameEntity(entity("user", "ann", ""), name="anna"))
    assert found(metadata, entity("user", "anna", "")).user.email == "ann@example.org"
    assert listed(metadata, ListEntities("user", ACCOUNT)) == (["ben", "carl"], None)


def test_a_group_keeps_its_members_when_it_is_renamed() -> None:
    metadata = with_account()
    done(metadata, SetMembership(ACCOUNT, "dev", "carl"), SetMembership(ACCOUNT, "dev", "ben"))
    done(metadata, RenameEntity(entity("group", "dev"), name="team"))
    assert listed(metadata, ListEntityMembers(entity("group", "team"), limit=1)) == (["ben"], "U-ben")
    assert listed(metadata, ListEntityMembers(entity("group", "team"), after="U-ben")) == (["carl"], None)
    assert metadata.code(RenameEntity(entity("group", "team"), name="ops")) == "EntityAlreadyExists"
    assert metadata.code(RenameEntity(entity("role", "web"), name="x")) == "BadEntity"


def test_to_add_a_member_again_changes_nothing() -> None:
    metadata = with_account()
    done(metadata, SetMembership(ACCOUNT, "dev", "ben"))
    before = metadata.facts()
    done(metadata, SetMembership(ACCOUNT, "dev", "ben"))
    assert metadata.facts() == before
    done(metadata, SetMembership(ACCOUNT, "dev", "ben", member=False))
    assert metadata.code(SetMembership(ACCOUNT, "dev", "ben", member=False)) == "NoSuchEntity"
    assert metadata.code(SetMembership(ACCOUNT, "dev", "ann")) == "NoSuchEntity"


def test_what_is_in_use_is_not_deleted() -> None:
    metadata = with_account()
    ben, dev, web, read = entity("user", "ben"), entity("group", "dev"), entity("role", "web"), entity("policy", "read")
    done(metadata, SetMembership(ACCOUNT, "dev", "ben"), AttachPolicy(web, read), SetInlinePolicy(ben, "own", "{}"))
    assert {metadata.code(DeleteEntity(one)) for one in (ben, dev, web, read)} == {"DeleteConflict"}
    done(metadata, SetInlinePolicy(ben, "own", None))
    assert metadata.code(DeleteEntity(ben)) == "DeleteConflict"
    done(metadata, SetMembership(ACCOUNT, "dev", "ben", member=False), DeleteEntity(dev))
    assert metadata.code(DeleteEntity(ben)) == "DeleteConflict"
    done(metadata, RemoveAccessKey("AKben"), DeleteEntity(ben))
    done(metadata, AttachPolicy(web, read, attached=False), DeleteEntity(read), DeleteEntity(web))
    assert metadata.code(DeleteEntity(web)) == "NoSuchEntity"


def test_a_root_user_is_not_deleted_while_its_account_has_entities() -> None:
    metadata = with_account()
    assert metadata.code(RemoveUser("ann")) == "DeleteConflict"
    done(metadata, RemoveUser("ben"), RemoveUser("carl"))
    assert metadata.code(RemoveUser("ann")) == "DeleteConflict"
    for place in (entity("group", "dev"), entity("group", "ops"), entity("role", "web")):
        done(metadata, DeleteEntity(place))
    done(metadata, DeleteEntity(entity("policy", "read")), DeleteEntity(entity("policy", "write")), RemoveUser("ann"))
    assert metadata.code(CreateGroup(Group("G-late", ACCOUNT, "late"))) == "BadEntity"
    assert metadata.code(CreateUser(User("late", "U-late", "", "", account=ACCOUNT))) == "BadEntity"


def test_a_root_user_joins_another_account_with_its_keys_and_its_id_stays_taken() -> None:
    metadata = with_account()
    for name in ("dora", "Ben"):
        done(metadata, AddUser(User(name, f"id-{name}", "", f"{name}@example.org"), AccessKey(f"K{name}", name, b"x")))
    refusals = {
        JoinAccount("nobody", ACCOUNT, "new"): "NoSuchUser",
        JoinAccount("ben", "id-dora", "new"): "BadUser",
        JoinAccount("dora", "id-dora", "new"): "BadUser",
        JoinAccount("dora", "U-ben", "new"): "BadUser",
        JoinAccount("dora", ACCOUNT, "U-ben"): "UserExists",
        JoinAccount("Ben", ACCOUNT, "new"): "UserExists",
        JoinAccount("ann", "id-dora", "new"): "DeleteConflict",
    }
    assert {command: metadata.code(command) for command in refusals} == refusals
    done(metadata, JoinAccount("dora", ACCOUNT, "new"), SetMembership(ACCOUNT, "dev", "dora"), RemoveAccessKey("Kdora"))
    assert metadata.code(CreateUser(User("late", "id-dora", "", "", account=ACCOUNT))) == "EntityAlreadyExists"
    assert metadata.code(CreateGroup(Group("G-late", "id-dora", "late"))) == "BadEntity"
    done(metadata, RemoveUser("dora"))


def test_remove_user_removes_a_user_with_all_that_it_has() -> None:
    metadata = with_account()
    before = metadata.facts()
    done(
        metadata,
        CreateUser(User("dora", "U-dora", "", "dora@example.org", account=ACCOUNT, tags={"team": "x"})),
        AddAccessKey(AccessKey("AKdora", "dora", b"sealed")),
        SetMembership(ACCOUNT, "ops", "dora"),
        AttachPolicy(entity("user", "dora"), entity("policy", "read")),
        SetInlinePolicy(entity("user", "dora"), "own", "{}"),
        RemoveUser("dora"),
    )
    changed = {key[0] for key, _ in set(before) ^ set(metadata.facts())}
    assert changed == {0x02}, "only the revision of the space"


def test_tags_are_merged() -> None:
    metadata = with_account()
    web = entity("role", "web")
    done(metadata, TagEntity(web, {"a": "1", "b": "2"}), TagEntity(web, {"a": "3"}, removed=("b", "c")))
    assert found(metadata, web).role.tags == {"a": "3"}
    assert metadata.code(TagEntity(web, {str(number): "" for number in range(50)})) == "LimitExceeded"
    assert metadata.code(TagEntity(web, {"k" * 129: ""})) == "BadEntity"
    assert metadata.code(TagEntity(entity("group", "dev"), {"a": "1"})) == "BadEntity"


def test_a_role_can_be_changed() -> None:
    metadata = with_account()
    done(metadata, ChangeRole(ACCOUNT, "web", trust_policy="other", session_s_max=7200))
    role = found(metadata, entity("role", "web")).role
    assert role == Role("R-web", ACCOUNT, "web", "other", session_s_max=7200, created_ms=START_MS)
    assert metadata.code(ChangeRole(ACCOUNT, "web", session_s_max=60)) == "BadEntity"
    assert metadata.code(ChangeRole(ACCOUNT, "web", trust_policy="x" * 4097)) == "LimitExceeded"
    assert metadata.code(ChangeRole(ACCOUNT, "none", description="x")) == "NoSuchEntity"


def test_all_keys_of_a_user_are_listed_without_their_secrets() -> None:
    metadata = with_account()
    done(metadata, AddAccessKey(AccessKey("AK2", "ben", b"sealed", policy="{}", description="backup")))
    answer = metadata.ask(ListAccessKeys(entity("user", "ben")))
    assert isinstance(answer, AccessKeysFound)
    assert [(key.access_key, key.sealed_secret, key.policy) for key in answer.keys] == [
        ("AK2", b"", ""),
        ("AKben", b"", ""),
    ]


USER = User("new", "U-new", "", "", account=ACCOUNT)


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (CreateUser(msgspec.structs.replace(USER, name="ben")), "EntityAlreadyExists"),
        (CreateUser(msgspec.structs.replace(USER, canonical_id="U-ben")), "EntityAlreadyExists"),
        (CreateUser(msgspec.structs.replace(USER, account="U-ben")), "BadEntity"),
        (CreateUser(msgspec.structs.replace(USER, name="")), "BadEntity"),
        (CreateUser(msgspec.structs.replace(USER, groups=("G-dev",))), "BadEntity"),
        (CreateUser(msgspec.structs.replace(USER, boundary="P-id-ann-read")), "BadEntity"),
        (CreateUser(msgspec.structs.replace(USER, path="/" * 513)), "BadEntity"),
        (CreateUser(msgspec.structs.replace(USER, tags={str(number): "" for number in range(51)})), "LimitExceeded"),
        (CreateGroup(Group("G-new", ACCOUNT, "dev")), "EntityAlreadyExists"),
        (CreateGroup(Group("G-dev", ACCOUNT, "new")), "EntityAlreadyExists"),
        (CreateGroup(Group("G-new", ACCOUNT, "n" * 129)), "BadEntity"),
        (CreateGroup(Group("G\0new", ACCOUNT, "new")), "BadEntity"),
        (CreateGroup(Group("G-new", "", "new")), "BadEntity"),
        (CreateGroup(Group("G-new", ACCOUNT, "new", attached=("P-id-ann-read",))), "BadEntity"),
        (CreateRole(Role("R-new", ACCOUNT, "web", "trust")), "EntityAlreadyExists"),
        (CreateRole(Role("R-new", ACCOUNT, "new", "trust", session_s_max=43_201)), "BadEntity"),
        (CreateRole(Role("R-new", ACCOUNT, "new", "t" * 4097)), "LimitExceeded"),
        (CreateRole(Role("R-new", ACCOUNT, "new", "trust", description="d" * 1001)), "BadEntity"),
    ],
)
def test_invalid_and_taken_names_are_refused(command: Command, code: str) -> None:
    assert with_account().code(command) == code


def test_the_number_of_groups_of_an_account_and_of_a_user_is_limited() -> None:
    metadata = with_account(level=6)
    for number in range(298):
        metadata.do(CreateGroup(Group(f"G{number}", ACCOUNT, f"g{number}")))
    assert metadata.code(CreateGroup(Group("more", ACCOUNT, "more"))) == "LimitExceeded"
    for number in range(10):
        done(metadata, SetMembership(ACCOUNT, f"g{number}", "ben"))
    assert metadata.code(SetMembership(ACCOUNT, "dev", "ben")) == "LimitExceeded"


def test_level_7_allows_more_groups_and_longer_user_names() -> None:
    metadata, user = with_account(level=7), CreateUser(User("u" * 128, "U-long", "", "", account=ACCOUNT))
    for number in range(301):
        done(
            metadata,
            CreateGroup(Group(f"G{number}", ACCOUNT, f"g{number}")),
            SetMembership(ACCOUNT, f"g{number}", "ben"),
        )
    done(metadata, user)
    assert with_account(level=6).code(user) == "BadEntity"
