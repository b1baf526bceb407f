"""Applies the commands that replace the wrapped key of a version or an upload. Does no I/O.

The object's data key stays the same, so neither the data nor any other encrypted field changes, and a version keeps its
revision. A wrapped key is replaced only if it still has the value that the sender has read.
"""

import msgspec
from msgspec.structs import replace

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.named_keys import REWRAPS_MAX, Rewrap, RewrapKeys, SetObjectKey
from metaraft.protocol.model import Bucket, Upload, Version
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.encoding import encode_row
from metaraft.rows.named_keys import is_encryptable_row
from metaraft.rows.schema import Kind
from metaraft.state.counters import Counters
from metaraft.state.key_uses import check_named_key_usable, update_key_use_counts
from metaraft.state.locks import check_lock_allows_removal
from metaraft.state.versions import find_readable_version, make_object_result

_decode_version = msgspec.msgpack.Decoder(Version).decode
_decode_upload = msgspec.msgpack.Decoder(Upload).decode


def rewrap_data_keys(counters: Counters, space: int, command: RewrapKeys) -> Result:
    """Replace the wrapped data keys of objects with keys that are wrapped by another version of the same named key."""
    if len(command.rewraps) > REWRAPS_MAX:
        return refused("BadCommand", f"one command has at most {REWRAPS_MAX} rewraps, not {len(command.rewraps)}")
    for rewrap in command.rewraps:
        _rewrap_data_key(counters, rewrap)
    return Done(counters.next_revision(space))


def _rewrap_data_key(counters: Counters, rewrap: Rewrap) -> None:
    stored = counters.rows.get(rewrap.row) if is_encryptable_row(rewrap.row) else None
    if stored is None:
        return
    old = _decode_upload(stored) if rewrap.row[0] == Kind.UPLOAD else _decode_version(stored)
    if (
        old.encryption is None
        or old.encryption.key_wrapped_by_named_key != rewrap.old
        or rewrap.new.key_id != rewrap.old.key_id
    ):
        return
    encryption = replace(old.encryption, **{"list_key" if old.encryption.list_key else "key": rewrap.new})
    if rewrap.new.name == rewrap.old.name and check_named_key_usable(counters, encryption) is None:
        _put_rewrapped_row(counters, rewrap.row, old, replace(old, encryption=encryption))


def change_object_named_key(counters: Counters, bucket: Bucket, command: SetObjectKey) -> Result:
    """Replace a version's wrapped data key with one that another named key wraps, and set its encryption mode to
    `kms`."""
    found = find_readable_version(counters, bucket, command.key, command.which)
    if isinstance(found, Failed):
        return found
    old = found.version
    if old.encryption is None or old.encryption.key != command.old:
        return Failed("unavailable", "SourceChanged", "the object or its key has just been changed; try again")
    if not command.old.name or not command.new.name:
        return refused("BadCommand", "only a named key can be replaced, and only by a named key")
    encryption = replace(old.encryption, mode="kms", key=command.new, bucket_key=command.bucket_key)
    failed = check_lock_allows_removal(counters.state, old.lock, bypass=False) or check_named_key_usable(
        counters, encryption
    )
    if failed is not None:
        return failed
    new = replace(old, encryption=encryption)
    counters.next_revision(bucket.space)
    _put_rewrapped_row(counters, found.row_key, old, new)
    return make_object_result(new, bucket.versioning, existed=True)


def _put_rewrapped_row(counters: Counters, row_key: bytes, old: Version | Upload, new: Version | Upload) -> None:
    counters.rows.put(row_key, encode_row(new))
    update_key_use_counts(counters, old, new)
