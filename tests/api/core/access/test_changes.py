"""A change of access rules voids each decision that rested on it, and no other."""

import json
from collections import Counter
from collections.abc import Awaitable, Callable
from random import Random

import pytest
import trio

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.keyring import Keyring
from api.core.access.principal import ANONYMOUS, Context, Principal, account_id
from api.core.access.sessions import Session
from api.core.operations.commits import commit, maybe_commit, read
from api.core.operations.names import is_possible_bucket_name
from api.protocols.iam.protocol.authorization import IamAuthorizer, Resource
from cluster.errors import Refused, TrilithError
from cluster.identity import Credentials
from cluster.sealing import Sealer
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetBucketSetting
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.iam import commands as iam
from metaraft.protocol.iam.changes import ACCESS_CHANGES_MAX
from metaraft.protocol.iam.model import BUCKET_POLICY, AccessKey, Group, Role, User
from metaraft.protocol.iam.queries import GetEntity, GetIdentity
from metaraft.protocol.queries.buckets import GetBucketAccess
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.results import Failed
from tests.api.local_metadata import LaggingMetadata
from tests.metaraft.metadata import COPIES
from tests.metaraft.state.iam.entities import ACCOUNT, entity, policy

SEALER, SECRET = Sealer(bytes(32)), "a-secret-key"
USERS, GROUPS, POLICIES, BUCKETS = ("ben", "carl"), ("dev", "ops"), ("one", "two"), ("photos", "videos")
SPARE = "spare"
"""A name that users and groups get by renaming."""


def document(effect: str, **more: object) -> str:
    statement = {"Effect": effect, "Action": "*", "Resource": "*", **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


ALLOW, DENY = document("Allow"), document("Deny")
TAGGED = document("Allow", Condition={"StringEquals": {"aws:PrincipalTag/team": "red"}})


def key_of(user: str, name: str = "") -> AccessKey:
    return AccessKey(f"AK{name or user}", user, SEALER.seal(SECRET, f"AK{name or user}"))


def user(name: str) -> Principal:
    return Principal(ACCOUNT, "user", name, f"AK{name}", SECRET)


def session(parent: str, role_id: str = "") -> Principal:
    return Principal(
        ACCOUNT, "user", session=Session("s", 0, 2**40, parent, SEALER.keyed_hash(SECRET), role_id, role_id)
    )


PRINCIPALS = (*map(user, USERS), session("AKben"), session("AKcarl", "R-web"), session("", "R-web"), ANONYMOUS)


class Process:
    """The caches of one API process."""

    def __init__(self, meta: LaggingMetadata) -> None:
        self.meta = meta
        self.keyring = keyring = Keyring(meta, SEALER, Credentials("ROOTKEY", "secret"), trio.current_time)
        self.authorizer, self.gate = Authorizer(meta, keyring, is_possible_bucket_name), IamAuthorizer(meta, keyring)

    async def get(self, principal: Principal, bucket: str) -> Call:
        """A call that may read an object. Raises Refused."""
        call = Call(principal, trio.current_time() + 5, "t")
        await self.authorizer.require("s3:GetObject", bucket, "key", call, Context())
        return call


def prepared() -> LaggingMetadata:
    """The users ben and carl and the role web, who may do everything in two buckets."""
    meta = LaggingMetadata()
    commands = [iam.AddUser(User("ann", ACCOUNT, "", ""), key_of("ann")), *(policy(name, ALLOW) for name in POLICIES)]
    commands += [iam.CreateGroup(Group(f"G-{name}", ACCOUNT, name)) for name in GROUPS]
    commands += [iam.CreateRole(Role("R-web", ACCOUNT, "web", "trust"))]
    commands += [iam.AttachPolicy(entity("role", "web"), entity("policy", "one"))]
    for name in USERS:
        commands += [iam.CreateUser(User(name, f"U-{name}", "", "", account=ACCOUNT)), iam.AddAccessKey(key_of(name))]
        commands += [iam.SetInlinePolicy(entity("user", name), "own", ALLOW)]
    for command in (*commands, *(CreateBucket(name, ACCOUNT, COPIES) for name in BUCKETS)):
        assert not isinstance(meta.state.do(command), Failed)
    return meta


def random_change(draw: Random) -> Command:
    """Any kind of change, on few names. Most leave permissions, so that there are decisions to void."""
    name, group, bucket, yes = draw.choice(USERS), draw.choice(GROUPS), draw.choice(BUCKETS), draw.random() < 0.6
    managed, text = entity("policy", draw.choice(POLICIES)), draw.choice((ALLOW, ALLOW, ALLOW, TAGGED, DENY))
    person = draw.choice((entity("user", name), entity("role", "web")))
    holder = draw.choice((person, entity("group", group)))
    own = {"Principal": {"AWS": account_id(ACCOUNT)}} if yes else {"Principal": "*"}
    rules = document(draw.choice(("Allow", "Deny")), Action="s3:*", Resource=f"arn:aws:s3:::{bucket}/*", **own)
    return draw.choice(
        (
            CreateBucket(bucket, ACCOUNT if yes else "other", COPIES),
            CreateBucket(bucket, ACCOUNT, COPIES) if yes else DeleteBucket(bucket),
            SetBucketSetting(bucket, BUCKET_POLICY, rules.encode() if draw.random() < 0.4 else None),
            iam.CreateUser(User(name, f"U-{draw.random()}", "", "", account=ACCOUNT)),
            iam.AddUser(User(name, f"U-{draw.random()}", "", "", account=ACCOUNT), key_of(name)),
            iam.AddAccessKey(key_of(name, draw.choice(USERS))),
            draw.choice((iam.RemoveUser(name), iam.RemoveAccessKey(f"AK{name}"), iam.DeleteEntity(holder))),
            iam.ChangeAccessKey(f"AK{name}", active=draw.random() < 0.8, policy=draw.choice(("", "", text))),
            iam.CreateGroup(Group(f"G-{draw.random()}", ACCOUNT, group)),
            iam.CreateRole(Role("R-web", ACCOUNT, "web", "trust")),
            iam.ChangeRole(ACCOUNT, "web", description=str(draw.random())),
            policy(managed.name, text) if yes else iam.DeleteEntity(managed),
            iam.RenameEntity(holder, SPARE),
            iam.RenameEntity(entity(holder.kind, SPARE), holder.name),
            iam.TagEntity(person, {"team": "red" if yes else "blue"}),
            iam.SetMembership(ACCOUNT, group, name, yes),
            iam.SetInlinePolicy(holder, "own", text if yes else None),
            iam.AttachPolicy(holder, managed, yes),
            iam.SetBoundary(person, None if yes else managed),
            iam.CreatePolicyVersion(managed, text, default=yes),
            iam.ChangePolicyVersion(managed, draw.randint(1, 6), delete=not yes),
        )
    )


type Decide = Callable[[Process], Awaitable[tuple[Call, object]]]


def random_decision(draw: Random) -> Decide:
    """Returns the call, and the rules that the decision has seen. Raises Refused."""
    principal, bucket = draw.choice(PRINCIPALS), draw.choice(BUCKETS)
    target = draw.choice((entity("user", draw.choice((*USERS, SPARE))), entity("group", draw.choice((*GROUPS, SPARE)))))

    async def in_s3(process: Process) -> tuple[Call, object]:
        call = await process.get(principal, bucket)
        admitted = dict(call.admitted)
        call.admitted.clear()  # the test is about the subjects alone
        return call, (admitted, (await process.keyring.refresh_principal(principal, deadline=call.deadline)).caller)

    async def in_iam(process: Process) -> tuple[Call, object]:
        call, seen = Call(principal, trio.current_time() + 5, "t"), []

        async def find() -> Resource:
            try:
                found = await process.gate.read(GetEntity(target), call)
                seen[:] = [
                    found.user,
                    found.group,
                    [one.text for one in await process.gate.read_entity_policies(target, call)],
                ]
            except Refused:
                seen.clear()
            return Resource("*", {})

        await process.gate.authorize("iam:GetUser", find, call, {})
        return call, list(seen)

    return in_s3 if principal is ANONYMOUS or draw.random() < 0.6 else in_iam


async def verdict(decide: Decide, process: Process) -> object:
    try:
        return (await decide(process))[1]
    except Refused:
        return "refused"


@pytest.mark.sample("5")
@pytest.mark.parametrize("seeds", [5, 20])
@pytest.mark.slow
async def test_a_decision_that_is_not_voided_equals_deciding_again(seeds: int) -> None:
    counts = Counter[str]()
    for seed in range(seeds):
        draw, meta = Random(seed), prepared()
        meta.state.do(iam.SetMembership(ACCOUNT, "dev", "ben"))
        meta.state.do(iam.SetBoundary(entity("user", "carl"), entity("policy", "two")))
        process, held = Process(meta), []
        for _ in range(50):
            meta.state.do(random_change(draw))
            if draw.random() < 0.1:
                meta.state.restart()
            for one in list(held):
                decide, call, seen = one
                commits = await maybe_commit(meta, Touch(), call, None) is not None
                await meta.read(GetSpace(), deadline=call.deadline)
                assert call.authorization.are_rules_unchanged_since(meta, call.authorization.revision) == commits, seed
                again = await verdict(decide, Process(meta))
                assert again == seen or not commits, seed
                counts["kept" if commits else "voided" if again == seen else "revoked"] += 1
                if not commits or draw.random() < 0.2:
                    held.remove(one)
            decide = random_decision(draw)
            try:
                call, seen = await decide(process)  # by caches, which may be out of date
            except Refused:
                assert await verdict(decide, Process(meta)) == "refused", seed
            else:
                held.append((decide, call, seen))
    assert counts["kept"] > 3 * counts["voided"]
    assert counts["revoked"] > seeds


async def test_a_decision_about_a_missing_user_is_voided_when_a_user_gets_that_name() -> None:
    meta, call = prepared(), Call(user("ben"), trio.current_time() + 5, "t")
    gate = Process(meta).gate

    async def find() -> Resource:
        with pytest.raises(Refused):
            await gate.read(GetEntity(entity("user", SPARE)), call)
        return Resource("*", {})

    await gate.authorize("iam:DeleteUser", find, call, {})
    meta.state.do(iam.RenameEntity(entity("user", "carl"), SPARE.upper()))
    assert await maybe_commit(meta, Touch(), call, None) is None


UNRELATED = (
    CreateBucket("another", ACCOUNT, COPIES),
    SetBucketSetting("videos", BUCKET_POLICY, b"{}"),
    DeleteBucket("videos"),
    iam.AddUser(User("dora", "id-dora", "", ""), key_of("dora")),
    iam.AddAccessKey(key_of("ben", "second")),
    iam.SetInlinePolicy(entity("user", "carl"), "own", DENY),
    iam.AttachPolicy(entity("user", "carl"), entity("policy", "one")),
    iam.SetMembership(ACCOUNT, "dev", "carl"),
    iam.CreatePolicyVersion(entity("policy", "two"), DENY, default=True),
    iam.RemoveUser("carl"),
)


async def test_unrelated_changes_cost_no_second_commit_and_empty_no_cache() -> None:
    meta = prepared()
    meta.state.do(iam.SetMembership(ACCOUNT, "dev", "ben"))
    meta.state.do(iam.AttachPolicy(entity("group", "dev"), entity("policy", "one")))
    process = Process(meta)
    await process.get(user("ben"), "photos")
    meta.queries.clear()
    for change in UNRELATED:
        call = await process.get(user("ben"), "photos")
        assert not isinstance(meta.state.do(change), Failed)
        await commit(meta, Touch(), call)
        await read(meta, GetSpace(), call)
    assert meta.commits == [Touch()] * len(UNRELATED)
    assert meta.queries == [GetSpace()] * len(UNRELATED)


@pytest.mark.slow
@pytest.mark.parametrize("later", [0, ACCESS_CHANGES_MAX])
async def test_a_revoked_right_counts_at_once_however_many_changes_follow(later: int) -> None:
    meta = prepared()
    process = Process(meta)
    writing, reading = await process.get(user("ben"), "photos"), await process.get(user("ben"), "photos")
    meta.state.do(iam.SetInlinePolicy(entity("user", "ben"), "own", None))
    for number in range(later):
        meta.state.do(CreateBucket(f"bucket-{number}", ACCOUNT, COPIES))
    with pytest.raises(Refused, match="may not"):
        await commit(meta, Touch(), writing)
    with pytest.raises(Refused, match="may not"):
        await read(meta, GetSpace(), reading)


async def test_a_commit_that_names_no_subjects_is_voided_by_each_change() -> None:
    meta = prepared()
    await meta.read(GetSpace(), deadline=1)
    assert isinstance(meta.state.do(Touch(), access_revision=meta.access_revision), Done)
    meta.state.do(UNRELATED[0])
    assert meta.state.do(Touch(), access_revision=meta.access_revision).code == "AccessChanged"


@pytest.mark.exhaustive
async def test_1000_buckets_and_1000_users_are_created_beside_uploads_with_one_commit_each() -> None:
    meta = prepared()
    process, numbers = Process(meta), iter(range(1000))
    await process.get(user("ben"), "photos")
    meta.queries.clear()

    async def client() -> None:
        for number in numbers:
            call = Call(user("ben"), trio.current_time() + 5, "t")
            await process.authorizer.require("s3:CreateBucket", f"bucket-{number}", "", call, Context())
            await commit(meta, CreateBucket(f"bucket-{number}", ACCOUNT, COPIES), call)
            call = Call(user("ben"), trio.current_time() + 5, "t")
            await process.gate.authorize("iam:CreateUser", new_user, call, {})
            await commit(meta, iam.CreateUser(User(f"user-{number}", f"U{number}", "", "", account=ACCOUNT)), call)
            await commit(meta, Touch(), await process.get(user("ben"), "photos"))

    async def new_user() -> Resource:
        return Resource("*", {})

    async with trio.open_nursery() as nursery:
        for _ in range(64):
            nursery.start_soon(client)
    assert Counter(map(type, meta.commits)) == {CreateBucket: 1000, iam.CreateUser: 1000, Touch: 1000}
    asked = Counter(map(type, meta.queries))
    assert asked[GetSpace] == 0
    assert asked[GetIdentity] == 1000  # IAM reads its caller again for each request
    assert asked[GetBucketAccess] <= 64  # once, when the cached rules are older than the known changes


async def test_a_reused_decision_records_what_a_new_one_does_while_the_rules_change() -> None:
    async def outcome(process, principal, action, bucket):
        call = Call(principal, trio.current_time() + 5, "t")
        try:
            await process.authorizer.require(action, bucket, "" if "List" in action else "key", call, Context())
            await read(process.meta, GetSpace(), call)
        except TrilithError as error:
            return error.code
        return call.notes, call.admitted, call.owners, call.guest_in, call.authorization.subjects

    reused = Counter[bool]()
    for seed in range(3):
        draw, process, plain = Random(seed), Process(prepared()), Process(prepared())
        plain.authorizer._allow_by_bucket_wide_decision = lambda *_: False
        allow = process.authorizer._allow_by_bucket_wide_decision
        process.authorizer._allow_by_bucket_wide_decision = lambda *given, allow=allow: (
            reused.update([found := allow(*given)]) or found
        )
        for _ in range(150):
            name, bucket = draw.choice(USERS), draw.choice(BUCKETS)
            keys = [await one.keyring.find(f"AK{name}", deadline=trio.current_time() + 5) for one in (process, plain)]
            principals = [ANONYMOUS if None in keys else key.principal for key in keys]
            action = draw.choice(("s3:GetObject", "s3:PutObject", "s3:ListBucket"))
            if draw.random() < 0.2:  # between authentication and authorization, and unknown to both processes
                process.meta.state.do(change := random_change(draw))
                plain.meta.state.do(change)
            found = await outcome(process, principals[0], action, bucket)
            assert found == await outcome(plain, principals[1], action, bucket), seed
    assert reused[True] > 100
