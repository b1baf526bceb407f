"""Who a request is from, and who may do what."""

import base64
import sys
from collections.abc import Callable

import msgspec
import pytest
import trio
import trio.testing

from api.core.access import bearer
from api.core.access.authorizer import Authorizer
from api.core.access.bearer import Authenticator
from api.core.access.call import Call
from api.core.access.keyring import CACHE_MAX, CACHE_S, CachedKey, Keyring
from api.core.access.principal import ANONYMOUS, Context, Principal
from api.core.operations.commits import Commits, commit, read
from api.core.operations.names import is_possible_bucket_name
from api.core.operations.users import NewAccessKeyParameters, NewUser, Users
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.identity import Credentials
from cluster.sealing import Sealer
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetBucketSetting, SetVersioning
from metaraft.protocol.iam.commands import AddAccessKey, AddUser, ChangeAccessKey, RemoveAccessKey
from metaraft.protocol.iam.model import BUCKET_POLICY, AccessKey, User
from metaraft.protocol.iam.queries import GetIdentity
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.buckets import GetBucket, GetBucketAccess
from metaraft.protocol.queries.objects import GetObject
from tests.api.local_metadata import FakeMetadata

ROOT_KEY = Credentials("ROOTKEY", "s:e cret")
ROOT = Principal("ROOTKEY", "root", "root")
ANN = Principal("ann-id", "user", "Ann")
SECRET = "anns-secret-key"
SEALER = Sealer(bytes(32))
HERE = Context("127.0.0.1")


class Door:
    """A keyring over metadata in memory, with the user `ann`, and what stands on it."""

    def __init__(self) -> None:
        self.meta = FakeMetadata()
        began = trio.current_time()
        self.keyring = Keyring(self.meta, SEALER, ROOT_KEY, trio.current_time, lambda: trio.current_time() - began)
        self.authenticator = Authenticator(self.keyring)
        self.users = Users(
            self.meta, self.keyring, Authorizer(self.meta, self.keyring, is_possible_bucket_name), SEALER
        )
        self.add("ann", "ANNKEY", SECRET, display_name="Ann")

    def add(self, name: str, access_key: str, secret: str, *, sealer: Sealer = SEALER, display_name: str = "") -> None:
        """Make a user, whose canonical id is its name and `-id`."""
        key = AccessKey(access_key, name, sealer.seal(secret, access_key))
        self.meta.state.do(AddUser(User(name, f"{name}-id", display_name, ""), key))

    def delay_keys(self) -> trio.Event:
        """From now on responses with keys arrive only when the event is set."""
        release = trio.Event()

        async def delay(call: Command | Query) -> None:
            if isinstance(call, GetIdentity):
                await release.wait()

        self.meta.after = delay
        return release

    async def authenticate(self, header: str | None) -> Principal:
        """The principal of a header."""
        return await self.authenticator.authenticate(header, deadline=trio.current_time() + 5, trace_id="t")

    async def find(self, access_key: str) -> CachedKey | None:
        """The key of that name."""
        return await self.keyring.find(access_key, deadline=trio.current_time() + 5)

    async def match(self, access_key: str, matches: Callable[[str], bool]) -> CachedKey | None:
        """The key of that name if its secret matches."""
        return await self.keyring.verify_secret(access_key, matches, deadline=trio.current_time() + 5)


def basic(pair: str) -> str:
    return "Basic " + base64.b64encode(pair.encode()).decode()


def who(principal: Principal) -> tuple[str, str, str]:
    return principal.name, principal.kind, principal.display_name


def call_of(principal: Principal) -> Call:
    return Call(principal, trio.current_time() + 5, "t")


# ---- authentication


@pytest.mark.parametrize(
    ("pair", "principal"), [("ROOTKEY:s:e cret", ROOT), (f"ANNKEY:{SECRET}", ANN)], ids=["root", "user"]
)
async def test_a_key_is_known_in_both_forms(pair: str, principal: Principal) -> None:
    door = Door()
    for header in (f"Bearer {pair}", f"bearer   {pair} ", basic(pair), basic(pair).replace("Basic", "BASIC")):
        assert who(await door.authenticate(header)) == who(principal)
    assert await door.authenticate(None) == ANONYMOUS


def test_basic_credentials_have_one_spelling() -> None:
    assert bearer.parse_credentials("Basic YTpiYw==") == "a:bc"
    with pytest.raises(Refused):
        bearer.parse_credentials("Basic YTpiYx==")


WRONG = [
    "",
    "Bearer",
    "Bearer ROOTKEY",
    "Bearer ROOTKEY:",
    "Bearer rootkey:s:e cret",
    f"Bearer ROOTKEY:{SECRET}",
    "Bearer ANNKEY:s:e cret",
    "Bearer ANNKEY:",
    "Bearer ANNKEY:anns-secret-kez",
    f"Bearer annkey:{SECRET}",
    f"Bearer :{SECRET}",
    f"Bearer {SECRET}",
    f"Bearer ANNKEY :{SECRET}",
    "Bearer " + "A" * 200 + ":x",
    "Bearer é:é",
    "Basic %",
    "Basic /w==",
    "Digest x",
    "é",
]


@pytest.mark.parametrize("header", WRONG)
async def test_a_wrong_key_is_refused_and_never_anonymous(header: str) -> None:
    with pytest.raises(Refused) as refused:
        await Door().authenticate(header)
    assert refused.value.code == "InvalidCredentials"
    assert "s:e" not in refused.value.message
    assert "secret-k" not in refused.value.message


async def test_an_unknown_key_and_a_wrong_secret_are_told_alike_at_equal_cost() -> None:
    door = Door()
    await door.authenticate(f"Bearer ANNKEY:{SECRET}")  # kept from here on
    messages = set()
    for header in ("Bearer ROOTKEY:wrong", "Bearer ANNKEY:wrong", "Bearer NOBODY:wrong", basic("ANNKEY:wrong")):
        door.meta.queries.clear()
        with pytest.raises(Refused) as refused:
            await door.authenticate(header)
        messages.add((refused.value.code, refused.value.message))
        assert len(door.meta.queries) == 1
    assert len(messages) == 1


async def test_without_a_quorum_root_is_known_and_nobody_is_told_to_be_wrong() -> None:
    door = Door()
    door.meta.gone = True
    assert await door.authenticate("Bearer ROOTKEY:s:e cret") == ROOT
    for header in (f"Bearer ANNKEY:{SECRET}", "Bearer NOBODY:x", "Bearer ROOTKEY:wrong"):
        with pytest.raises(Unavailable):
            await door.authenticate(header)


# ---- the keyring


async def test_roots_key_costs_no_query_and_a_users_one(autojump_clock: trio.testing.MockClock) -> None:
    door = Door()
    for _ in range(3):
        assert await door.find("ROOTKEY") == CachedKey(ROOT, "s:e cret")
    assert door.meta.queries == []
    for _ in range(3):
        known = await door.find("ANNKEY")
        assert known is not None
        assert (who(known.principal), known.secret) == (who(ANN), SECRET)
        await trio.sleep(CACHE_S)
    assert door.meta.queries == [GetIdentity("ANNKEY")]


async def test_an_inactive_or_expired_key_is_unknown(autojump_clock: trio.testing.MockClock) -> None:
    door = Door()
    assert await door.find("ANNKEY") is not None
    door.meta.state.do(ChangeAccessKey("ANNKEY", active=False))
    door.keyring.clear_cache()
    assert await door.find("ANNKEY") is None
    door.meta.state.do(ChangeAccessKey("ANNKEY", active=True, expires_ms=10_000))
    assert await door.find("ANNKEY") is not None
    await trio.sleep(11)
    assert await door.find("ANNKEY") is None


async def test_a_key_removed_through_this_process_is_gone_at_once() -> None:
    door = Door()
    release = door.delay_keys()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(door.find, "ANNKEY")  # an answer that is on its way meanwhile
        await trio.testing.wait_all_tasks_blocked()
        await door.users.remove_key("ANNKEY", call_of(ROOT))
        release.set()
    assert await door.find("ANNKEY") is None
    door.add("bob", "BOBKEY", "bobs-secret-key")
    assert await door.find("BOBKEY") is not None
    await door.users.remove("bob", call_of(ROOT))
    assert await door.find("BOBKEY") is None


async def test_a_key_works_as_soon_as_it_is_made_also_again_with_another_secret() -> None:
    door = Door()
    assert await door.find("BOBKEY") is None
    door.add("bob", "BOBKEY", "first-secret")
    assert await door.match("BOBKEY", "first-secret".__eq__) is not None
    door.meta.state.do(RemoveAccessKey("BOBKEY"))
    door.add("bea", "BOBKEY", "second-secret")
    known = await door.match("BOBKEY", "second-secret".__eq__)
    assert known is not None
    assert (known.principal.name, known.secret) == ("bea-id", "second-secret")
    assert await door.match("BOBKEY", "first-secret".__eq__) is None


async def test_nobodys_secret_is_compared_and_never_right() -> None:
    door = Door()
    compared: list[str] = []

    def always(secret: str) -> bool:
        compared.append(secret)
        return True

    assert await door.match("NOBODY", always) is None
    assert len(compared) == 1
    assert len(compared[0]) == 40


@pytest.mark.slow
async def test_few_keys_are_kept_and_the_oldest_goes_first(autojump_clock: trio.testing.MockClock) -> None:
    door = Door()
    for number in range(CACHE_MAX):
        door.add(f"user{number}", f"KEY{number}", "some-secret-key")
        await door.find(f"KEY{number}")
    await door.find("ANNKEY")
    door.meta.queries.clear()
    for access_key in ("KEY1", "ANNKEY", f"KEY{CACHE_MAX - 1}"):
        await door.find(access_key)
    assert door.meta.queries == []
    await door.find("KEY0")
    assert len(door.meta.queries) == 1


async def test_what_no_access_key_can_be_is_not_asked_for() -> None:
    door = Door()
    for access_key in ("", "ab", "a" * 129, "a b c", "a/b/c", "äöü", "abc\n"):
        assert await door.find(access_key) is None
    assert door.meta.queries == []


async def test_roots_key_is_roots_also_if_a_user_had_one_of_that_name() -> None:
    door = Door()
    door.add("eve", "ROOTKEY", "eves-secret-key")
    assert await door.authenticate("Bearer ROOTKEY:s:e cret") == ROOT
    assert await door.find("ROOTKEY") == CachedKey(ROOT, "s:e cret")


async def test_a_secret_sealed_under_another_cluster_key_is_said_and_never_taken_for_a_wrong_one(
    capsys: pytest.CaptureFixture[str],
) -> None:
    door = Door()
    door.add("bob", "BOBKEY", "bobs-secret-key", sealer=Sealer(bytes(31) + b"\1"))
    with pytest.raises(Corrupt, match="another cluster key"):
        await door.authenticate("Bearer BOBKEY:bobs-secret-key")
    said = capsys.readouterr().err
    assert "BOBKEY" in said
    assert "another cluster key" in said
    assert "bobs-secret" not in said
    assert who(await door.authenticate(f"Bearer ANNKEY:{SECRET}")) == who(ANN)


async def test_secrets_are_in_no_repr() -> None:
    door = Door()
    known = await door.find("ANNKEY")
    shown = [
        known,
        ROOT_KEY,
        door.keyring,
        door.authenticator,
        NewUser("ann", NewAccessKeyParameters(secret_key=SECRET)),
    ]
    assert not any(SECRET in repr(one) or "s:e" in repr(one) for one in shown)


# ---- the authorizer


class Gated:
    """An authorizer over metadata in memory, with Ann's key, a bucket of hers and one of root's."""

    def __init__(self) -> None:
        self.door = Door()
        self.meta = self.door.meta
        for name, owner in (("anns", "ann-id"), ("roots", "ROOTKEY")):
            self.meta.state.do(CreateBucket(name, owner, Replicated(3)))
        self.authorizer = Authorizer(self.meta, self.door.keyring, is_possible_bucket_name)

    async def ask(self, principal: Principal, action: str, bucket: str = "", key: str = "") -> str:
        """The code of the refusal, or nothing."""
        try:
            await self.authorizer.require(f"s3:{action}", bucket, key, call_of(principal), HERE)
        except Refused as refused:
            return refused.code
        return ""

    def share(self, action: str, principal: object = "*") -> None:
        """Let others do one thing with the objects of Ann's bucket."""
        statement = {"Effect": "Allow", "Principal": principal, "Action": action, "Resource": "arn:aws:s3:::anns/*"}
        policy = {"Version": "2012-10-17", "Statement": statement}
        self.meta.state.do(SetBucketSetting("anns", BUCKET_POLICY, msgspec.json.encode(policy)))


async def test_the_owner_of_a_bucket_may_use_it_and_others_learn_only_whether_it_exists() -> None:
    gated = Gated()
    for action, key in (("GetObject", "k"), ("PutObject", "k"), ("DeleteBucket", ""), ("ListBucket", "")):
        assert await gated.ask(ANN, action, "anns", key) == ""
        assert await gated.ask(ANN, action, "roots", key) == "AccessDenied"
        assert await gated.ask(ANN, action, "missing", key) == "NoSuchBucket"
        assert await gated.ask(ANN, action, "Not A Bucket", key) == "NoSuchBucket"
        for bucket in ("anns", "roots", "missing"):
            refusal = "NoSuchBucket" if bucket == "missing" else "Unauthorized"
            assert await gated.ask(ANONYMOUS, action, bucket, key) == refusal
            assert await gated.ask(ROOT, action, bucket, key) == ""
    assert await gated.ask(ANN, "CreateBucket", "new") == ""
    assert await gated.ask(ANN, "ListAllMyBuckets") == ""
    assert await gated.ask(ANONYMOUS, "ListAllMyBuckets") == "Unauthorized"


async def test_rules_are_read_once_and_again_when_they_have_changed() -> None:
    gated = Gated()
    for _ in range(3):
        assert await gated.ask(ANN, "GetObject", "anns", "k") == ""
    assert gated.meta.queries == [GetBucketAccess("anns")]
    gated.share("s3:GetObject")
    assert await gated.ask(ANONYMOUS, "GetObject", "anns", "k") == ""
    assert await gated.ask(ANONYMOUS, "PutObject", "anns", "k") == "Unauthorized"
    assert gated.meta.queries[:2] == [GetBucketAccess("anns")] * 2


async def test_a_batch_is_accepted_by_known_rules_and_refused_only_by_those_of_the_moment() -> None:
    gated = Gated()
    deletions = ("s3:DeleteObject", "s3:DeleteObjectVersion")
    with pytest.raises(Refused, match="needs a key"):
        await gated.authorizer.authorize_any_of_actions(deletions, "anns", call_of(ANONYMOUS))
    gated.share("s3:DeleteObject")
    gated.meta.queries.clear()
    for _ in range(3):
        await gated.authorizer.authorize_any_of_actions(deletions, "anns", call_of(ANONYMOUS))
    assert gated.meta.queries == [GetBucketAccess("anns")]
    gated.share("s3:GetObject")
    with pytest.raises(Refused, match="needs a key"):
        await gated.authorizer.authorize_any_of_actions(deletions, "anns", call_of(ANONYMOUS))


async def test_a_bucket_with_another_owner_is_the_new_owners_at_once() -> None:
    gated = Gated()
    assert await gated.ask(ANN, "PutObject", "anns", "k") == ""
    gated.meta.state.do(DeleteBucket("anns"))
    gated.meta.state.do(CreateBucket("anns", "bob-id", Replicated(3)))
    assert await gated.ask(ANN, "PutObject", "anns", "k") == "AccessDenied"
    assert await gated.ask(Principal("bob-id", "user"), "PutObject", "anns", "k") == ""


async def test_a_change_between_decision_and_commit_voids_the_commit() -> None:
    gated = Gated()
    gated.share("s3:PutObject", {"CanonicalUser": "bob-id"})
    bob = call_of(Principal("bob-id", "user"))
    await gated.authorizer.require("s3:PutObject", "anns", "k", bob, HERE)
    gated.share("s3:GetObject", {"CanonicalUser": "bob-id"})
    with pytest.raises(Refused, match="may not do PutObject"):
        await commit(gated.meta, SetVersioning("anns", "enabled"), bob)
    ann = call_of(ANN)
    await gated.authorizer.require("s3:PutBucketVersioning", "anns", "", ann, HERE)
    gated.share("s3:PutObject")
    await commit(gated.meta, SetVersioning("anns", "enabled"), ann)
    assert ann.authorization.confirmed


async def test_a_change_during_a_long_upload_is_decided_within_the_deadline_of_its_commit(
    mock_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    gated = Gated()

    async def read_in_time(query, *, deadline, trace_id="", read=gated.meta.read):
        assert deadline > trio.current_time()
        return await read(query, deadline=deadline, trace_id=trace_id)

    monkeypatch.setattr(gated.meta, "read", read_in_time)
    ann = call_of(ANN)
    await gated.authorizer.require("s3:PutBucketVersioning", "anns", "", ann, HERE)
    mock_clock.jump(3600)
    gated.share("s3:PutObject")
    commits = Commits(gated.meta, trio.current_time, 5)
    await commits.commit(SetVersioning("anns", "enabled"), commits.with_new_deadline(ann), None)
    assert ann.authorization.confirmed


async def test_an_authorized_call_is_not_left_to_the_garbage_collector() -> None:
    ann = call_of(ANN)
    before = sys.getrefcount(ann)
    await Gated().authorizer.require("s3:GetObject", "anns", "k", ann, HERE)
    assert sys.getrefcount(ann) == before


async def test_a_change_between_decision_and_read_refuses_the_response() -> None:
    gated = Gated()
    gated.share("s3:GetObject")
    for query in (GetObject("anns", "missing"), GetBucket("anns")):
        call = call_of(ANONYMOUS)
        await gated.authorizer.require("s3:GetObject", "anns", "missing", call, HERE)
        gated.share("s3:PutObject")
        with pytest.raises(Refused, match="needs a key"):
            await read(gated.meta, query, call)
        gated.share("s3:GetObject")


async def test_a_removed_key_is_refused_at_the_next_request() -> None:
    gated = Gated()
    ann = await gated.door.authenticate(f"Bearer ANNKEY:{SECRET}")
    assert await gated.ask(ann, "GetObject", "anns", "k") == ""
    gated.meta.state.do(RemoveAccessKey("ANNKEY"))
    assert await gated.ask(ann, "GetObject", "anns", "k") == "InvalidCredentials"
    gated.door.meta.state.do(AddAccessKey(AccessKey("ANNKEY", "ann", SEALER.seal("another-secret", "ANNKEY"))))
    assert await gated.ask(ann, "GetObject", "anns", "k") == "InvalidCredentials"


async def test_without_a_quorum_nobody_is_refused_or_let_in() -> None:
    gated = Gated()
    gated.meta.gone = True
    for principal in (ANN, ROOT, ANONYMOUS):
        with pytest.raises(Unavailable):
            await gated.ask(principal, "GetObject", "anns", "k")


# ---- idempotency


def test_a_commit_key_is_scoped_to_all_that_makes_a_request_what_it_is() -> None:
    def key(principal: str = "A", idempotency: str = "k", **change: object) -> bytes | None:
        facts: dict[str, object] = {
            "operation": "Put",
            "bucket": "b",
            "key": "k",
            "content": (b"x", {"a": "b"}),
        }
        return Call(Principal(principal, "root"), 0, "", idempotency).idempotency_key(**{**facts, **change})  # type: ignore[arg-type]

    assert key() == key()
    assert len(key() or b"") == 16
    others = [
        key(principal="B"),
        key(idempotency="l"),
        *(key(**{name: "other"}) for name in ("operation", "bucket", "key", "content")),
        key(bucket="bk", key=""),
    ]
    assert len({key(), *others}) == len(others) + 1
    assert Call(ROOT, 0, "").idempotency_key("Put", "b", "k", None) is None
