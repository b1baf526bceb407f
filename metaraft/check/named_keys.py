"""Checks the use counts of named encryption keys, and finds the objects whose named key has been removed.

Only reads the rows of a metadata snapshot.
"""

from collections import Counter
from collections.abc import Iterator

from metaraft.protocol.check import NamedKeyFindings
from metaraft.protocol.model import Upload, Version
from metaraft.rows.lookups import decode_upload, decode_version, rows_with_prefix
from metaraft.rows.named_keys import ENCRYPTABLE_KINDS, describe_object_with_missing_key, iter_named_keys_with_uses
from metaraft.rows.schema import Kind, Reader, space_key

KEYLESS_LISTED_MAX = 100_000
"""The maximum number of versions and uploads with a missing key that the result lists."""

_USE_COUNT_FIELDS = ("versions", "uploads", "held", "retained")


def verify_named_key_use_counts(rows: Reader, space: int) -> NamedKeyFindings:
    """Recount the uses of all named keys. Returns the stored counts that are wrong, and the objects whose key is
    missing."""
    listed = list(iter_named_keys_with_uses(rows))
    keys = {one.name: one.key for one in listed if one.key is not None}
    uses = {(one.name, use.key_id, use.version): use for one in listed for use in one.uses}
    stored = Counter(
        {(*version, what): getattr(use, what) for version, use in uses.items() for what in _USE_COUNT_FIELDS}
    )
    findings = NamedKeyFindings()
    found: Counter[tuple[str, str, int, str]] = Counter()
    for row_key, row in _iter_versions_and_uploads(rows, space):
        wrapped = None if row.encryption is None else row.encryption.key_wrapped_by_named_key
        if wrapped is None:
            continue
        version = (wrapped.name, wrapped.key_id, wrapped.version)
        found.update(
            (*version, what) for what in _use_counter_names(row, uses[version].until_ms if version in uses else 0)
        )
        if wrapped.name not in keys or keys[wrapped.name].version_that_wrapped_key(wrapped) is None:
            findings.keyless_count += 1
            if len(findings.keyless) < KEYLESS_LISTED_MAX:
                findings.keyless.append(describe_object_with_missing_key(rows, row_key, row, wrapped.name))
    for count in sorted(stored.keys() | found.keys()):
        if stored[count] != found[count]:
            name, _, number, what = count
            findings.wrong.append(
                f"version {number} of the encryption key {name} has a wrong use count for '{what}': "
                f"{stored[count]} recorded, {found[count]} found"
            )
    return findings


def _iter_versions_and_uploads(rows: Reader, space: int) -> Iterator[tuple[bytes, Version | Upload]]:
    for kind in ENCRYPTABLE_KINDS:
        for row_key, value in rows_with_prefix(rows, space_key(space, kind)):
            yield row_key, decode_upload(value) if kind == Kind.UPLOAD else decode_version(value)


def _use_counter_names(row: Version | Upload, until_ms: int) -> Iterator[str]:
    """Yield the names of the named (KMS) key use counters that a version or an upload contributes to.

    An Object Lock retention that ends after the recorded `until_ms` is not counted, so that the check reports it as a
    mismatch.
    """
    if isinstance(row, Upload):
        yield "uploads"
        return
    yield "versions"
    if row.lock is not None and row.lock.hold:
        yield "held"
    if row.lock is not None and row.lock.retention is not None and row.lock.retention.until_ms <= until_ms:
        yield "retained"
