"""Rows of access control that do not match the others are found."""

from metaraft.check.iam import find_iam_errors
from metaraft.protocol.iam.commands import AttachPolicy, SetBoundary, SetInlinePolicy, SetMembership
from metaraft.rows.schema import Kind
from tests.metaraft.metadata import Metadata
from tests.metaraft.state.iam.entities import ACCOUNT, done, entity, with_account

DERIVED = {
    Kind.USER_ID,
    Kind.USER_EMAIL,
    Kind.USER_KEY,
    Kind.ENTITY_NAME,
    Kind.ACCOUNT,
    Kind.MEMBER,
    Kind.POLICY_USE,
    Kind.POLICY_DOCUMENT,
}
PRIMARY = {Kind.USER, Kind.ACCESS_KEY, Kind.GROUP, Kind.ROLE, Kind.POLICY}


def in_use() -> Metadata:
    """An account in which every kind of row occurs."""
    metadata = with_account()
    ben, read = entity("user", "ben"), entity("policy", "read")
    done(metadata, SetMembership(ACCOUNT, "dev", "ben"), AttachPolicy(ben, read), SetBoundary(ben, read))
    done(metadata, SetInlinePolicy(entity("role", "web"), "own", "{}"))
    return metadata


def test_each_row_that_is_missing_is_found() -> None:
    metadata = in_use()
    kinds = set()
    for key, value in metadata.rows.items():
        if key[0] in DERIVED | PRIMARY:
            kinds.add(key[0])
            metadata.rows.delete(key)
            found = list(find_iam_errors(metadata.rows))
            assert found, key
            if key[0] in DERIVED:
                assert found == [f"the IAM metadata row {Kind(key[0]).name} {key[1:].hex()} is missing"]
            metadata.rows.insert(key, value)
    assert kinds == DERIVED | PRIMARY
    assert list(find_iam_errors(metadata.rows)) == []


def test_each_row_that_belongs_to_nothing_is_found() -> None:
    metadata = in_use()
    for key, value in metadata.rows.items():
        if key[0] in DERIVED | {Kind.INLINE_POLICY}:
            other = key[:2] + b"?" + key[2:]
            metadata.rows.insert(other, value)
            (found,) = find_iam_errors(metadata.rows)
            assert (
                found == f"the IAM metadata row {Kind(key[0]).name} {other[1:].hex()} is orphaned: nothing refers to it"
            )
            metadata.rows.delete(other)


def test_a_wrong_name_is_found() -> None:
    metadata = in_use()
    for key, value in metadata.rows.items():
        if key[0] in (Kind.USER_ID, Kind.USER_EMAIL, Kind.ENTITY_NAME, Kind.ACCOUNT):
            metadata.rows.put(key, value + b"?")
            assert list(find_iam_errors(metadata.rows)) == [
                f"the IAM metadata row {Kind(key[0]).name} {key[1:].hex()} has the wrong value"
            ]
            metadata.rows.put(key, value)
