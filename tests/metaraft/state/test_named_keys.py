"""Named keys in the state machine: exact use counts, and the rules of rotation and removal."""

from random import Random

from msgspec.structs import replace

from metaraft.check.named_keys import verify_named_key_use_counts
from metaraft.protocol.check import NamedKeyFindings, ObjectWithMissingKey
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetVersioning
from metaraft.protocol.commands.locks import SetLegalHold, SetRetention
from metaraft.protocol.commands.named_keys import (
    KEY_VERSIONS_MAX,
    AddNamedKey,
    ChangeNamedKey,
    RemoveNamedKey,
    ResealNamedKey,
    Rewrap,
    RewrapKeys,
    SetObjectKey,
)
from metaraft.protocol.commands.objects import CopyObject, DeleteObject
from metaraft.protocol.commands.uploads import AbortUpload, CreateUpload
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.locks import BucketLock, Retention
from metaraft.protocol.model import DEFAULT_SPACE, VersionSelector
from metaraft.protocol.named_keys import KeyVersion, KeyVersionUsage, VaultKey, WrappedKey
from metaraft.protocol.queries.named_keys import FindOutdatedKeys, GetNamedKey, ListNamedKeys
from metaraft.protocol.queries.objects import GetObject
from metaraft.protocol.results import Failed, ObjectDone, UploadDone
from metaraft.rows.encoding import encode_row
from metaraft.rows.named_keys import key_use_row_key
from tests.metaraft.metadata import COPIES, START_MS, put
from tests.metaraft.state.key_commands import ID, OTHER_ID, put_under, rewrap_all, rotate, with_key, wrapped


def upload_under(key: str, encryption: Encryption) -> CreateUpload:
    return CreateUpload(bucket="b", key=key, nonce=bytes(8), owner="", content_type="", encryption=encryption)


def test_the_counts_are_exact_after_any_commands() -> None:
    draw, meta, newest = Random(1), with_key(), 1
    meta.do(CreateBucket("locked", "", COPIES, lock=BucketLock()))
    versions, uploads, kinds = [], [], set()
    for step in range(600):
        key, under = draw.choice("xyz"), wrapped(draw.randint(max(1, newest - 2), newest))
        bucket, name, which = draw.choice(versions) if versions else ("b", key, None)
        customer = Encryption("customer", WrappedKey(b"client's"), list_key=under)
        command = draw.choice(
            [
                put(key),
                put_under(key, under),
                replace(put_under(key, under), bucket="locked", bucket_id=2),
                CopyObject("b", key, bucket, name, source_which=which, encryption=Encryption("kms", under)),
                DeleteObject("b", key),
                DeleteObject(bucket, name, which=which, bypass=True),
                SetLegalHold(bucket, name, draw.random() < 0.4, which),
                SetRetention(bucket, name, Retention("GOVERNANCE", START_MS + draw.randrange(9999)), which, True),
                SetObjectKey(bucket, name, under, wrapped(newest), which=which),
                upload_under(key, draw.choice([Encryption("s3", under), customer])),
                AbortUpload("b", *draw.choice(uploads)) if uploads else put(key),
                SetVersioning("b", draw.choice(["enabled", "suspended"])) if step > 200 else put(key),
            ]
        )
        done = meta.do(command)
        if not isinstance(done, Failed):
            kinds.add(type(command))
        if isinstance(done, ObjectDone):
            versions.append((command.bucket, command.key, VersionSelector(None if done.null else done.revision)))
        elif isinstance(done, UploadDone):
            uploads.append((key, done.upload.upload_id))
        if step % 60 == 59:
            newest += 1
            assert not isinstance(meta.do(rotate(newest)), Failed)
        if step % 150 == 149:
            outdated = meta.ask(ListNamedKeys()).keys[0].outdated_key_use_count
            assert rewrap_all(meta, newest, rows_max=7) == outdated > 0
            assert meta.ask(ListNamedKeys()).keys[0].outdated_key_use_count == 0
        if step % 5 == 0:
            assert verify_named_key_use_counts(meta.rows, DEFAULT_SPACE) == NamedKeyFindings(), command
    assert len(kinds) == 9


def test_a_key_in_use_is_removed_only_if_the_command_says_so_and_then_takes_no_write() -> None:
    meta = with_key()
    meta.do(put_under("x", wrapped()))
    upload = meta.do(upload_under("y", Encryption("kms", wrapped()))).upload
    assert meta.code(RemoveNamedKey("k")) == "NamedKeyInUse"
    meta.do(RemoveNamedKey("k", in_use=True))
    assert meta.code(put_under("z", wrapped())) == "NoSuchNamedKey"
    meta.do(AddNamedKey("k", OTHER_ID, KeyVersion(1, b"another")))
    assert meta.code(put_under("z", wrapped())) == "NoSuchNamedKey"
    assert meta.ask(ListNamedKeys()).keys[0].unreadable_object_count == 2
    lost = [ObjectWithMissingKey("b", "x", "k"), ObjectWithMissingKey("b", "y", "k", upload_id=upload.upload_id.hex())]
    assert verify_named_key_use_counts(meta.rows, DEFAULT_SPACE) == NamedKeyFindings([], 2, lost)
    meta.do(RemoveNamedKey("k"))  # the new key has no use
    meta.do(DeleteObject("b", "x"))
    meta.do(DeleteBucket("b", with_uploads=True))
    assert meta.ask(ListNamedKeys()).keys == ()


def test_a_key_stays_while_a_hold_or_a_retention_protects_one_of_its_versions() -> None:
    meta, remove = with_key(BucketLock()), RemoveNamedKey("k", in_use=True)
    meta.do(put_under("x", wrapped()))
    meta.do(SetLegalHold("b", "x", hold=True))
    assert meta.code(remove) == meta.code(SetObjectKey("b", "x", wrapped(), wrapped())) == "ObjectLocked"
    meta.do(SetLegalHold("b", "x", hold=False))
    meta.do(SetRetention("b", "x", Retention("COMPLIANCE", START_MS + 1000)))
    meta.do(rotate(2))
    assert rewrap_all(meta, 2) == 1
    meta.now_ms = START_MS + 999
    assert meta.code(remove) == "ObjectLocked"
    meta.now_ms += 1
    assert not isinstance(meta.do(remove), Failed)


def test_a_version_of_a_key_is_deleted_by_a_later_rotation_once_nothing_uses_it() -> None:
    meta = with_key()
    meta.do(put_under("x", wrapped()))
    for number in (2, 3, 4):
        meta.do(rotate(number))
    assert [one.number for one in meta.ask(GetNamedKey("k")).key.versions] == [4, 3, 1]
    assert meta.code(put_under("y", wrapped(2))) == meta.code(rotate(4)) == "NamedKeyChanged"
    for number in range(5, KEY_VERSIONS_MAX + 3):
        meta.do(put_under(str(number), wrapped(number - 1)))
        meta.do(rotate(number))
    assert meta.code(rotate(KEY_VERSIONS_MAX + 3)) == "TooManyKeyVersions"


def test_a_rewrap_is_skipped_if_its_row_has_changed_or_its_key_is_another() -> None:
    meta = with_key()
    meta.do(AddNamedKey("other", OTHER_ID, KeyVersion(1, b"one")))
    meta.do(put_under("x", wrapped()))
    meta.do(rotate(2))
    (row,) = meta.ask(FindOutdatedKeys({ID: 2})).rows
    skipped = (
        Rewrap(row, wrapped(sealed=b"of a replaced object"), wrapped(2)),
        Rewrap(row, wrapped(), wrapped(1, "other", OTHER_ID)),
        Rewrap(row, wrapped(), wrapped(3)),
        *(Rewrap(invalid, wrapped(), wrapped(2)) for invalid in (b"", b"\x01", row + b"x", row * 200)),
    )
    meta.do(RewrapKeys(skipped))
    assert meta.ask(GetObject("b", "x")).version.encryption.key == wrapped()


def test_invalid_changes_are_refused() -> None:
    meta, vault = with_key(), VaultKey("https://vault", "transit", "k", "", b"sealed")
    meta.do(AddNamedKey("default", OTHER_ID, KeyVersion(1, b"one")))
    key = meta.ask(GetNamedKey("k")).key
    for command in (
        AddNamedKey("a/b", ID, KeyVersion(1, b"one")),
        AddNamedKey("new", ID, KeyVersion(1)),
        ChangeNamedKey("k", vault=vault),
        ChangeNamedKey("default", enabled=False),
        RemoveNamedKey("default"),
        ResealNamedKey(key, replace(key, versions=())),
    ):
        assert meta.code(command) == "InvalidArgument", command
    assert meta.code(AddNamedKey("k", ID, KeyVersion(1, b"one"))) == "NamedKeyExists"
    meta.do(ChangeNamedKey("k", enabled=False))
    assert meta.code(ResealNamedKey(key, key)) == "NamedKeyChanged"
    assert meta.code(put_under("x", wrapped())) == meta.code(rotate(2)) == "NamedKeyDisabled"


def test_keys_are_listed_in_pages() -> None:
    meta, names = with_key(), []
    for name in ("k-2", "a", "k.3"):
        meta.do(AddNamedKey(name, OTHER_ID, KeyVersion(1, b"one")))
    meta.do(put_under("x", wrapped()))
    while (page := meta.ask(ListNamedKeys(names[-1] if names else ""), rows_max=1)).more:
        names += [one.name for one in page.keys]
    assert [*names, page.keys[0].name] == ["a", "k", "k-2", "k.3"]


def test_a_wrong_count_is_found() -> None:
    meta = with_key()
    meta.do(put_under("x", wrapped()))
    meta.rows.put(key_use_row_key("k", ID, 1), encode_row(KeyVersionUsage(ID, 1, versions=2)))
    assert verify_named_key_use_counts(meta.rows, DEFAULT_SPACE).wrong == [
        "version 1 of the encryption key k has a wrong use count for 'versions': 2 recorded, 1 found"
    ]
