"""Counts the object versions and uploads whose keys are wrapped by each version of a named key. Does no I/O.

* All code that writes or deletes the row of a version or an upload calls `update_key_use_counts`, so the counts are
  exact.
* All code that stores a wrapped key calls `check_named_key_usable` first. So a removed key never gains new uses.
"""

from msgspec.structs import replace

from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import Upload, Version
from metaraft.protocol.named_keys import KeyVersionUsage
from metaraft.protocol.results import Failed, refused
from metaraft.rows.encoding import encode_row
from metaraft.rows.named_keys import decode_use, find_named_key, key_use_row_key
from metaraft.state.counters import Counters


def check_named_key_usable(counters: Counters, encryption: Encryption | None) -> Failed | None:
    """Return an error if the named key that `encryption` uses cannot be used for a write, or None.

    The error is NoSuchNamedKey if the key was removed, NamedKeyDisabled if it is disabled, and NamedKeyChanged if it
    was rotated in the meantime.
    """
    wrapped = None if encryption is None else encryption.key_wrapped_by_named_key
    if wrapped is None:
        return None
    key = find_named_key(counters.rows, wrapped.name)
    if key is None or key.key_id != wrapped.key_id:
        return refused("NoSuchNamedKey", f"the key {wrapped.name[:200]!r} has been removed")
    if not key.enabled:
        return refused("NamedKeyDisabled", f"the key {key.name!r} is disabled")
    if key.version_that_wrapped_key(wrapped) is None:
        return Failed("unavailable", "NamedKeyChanged", f"the key {key.name!r} has been rotated meanwhile; try again")
    return None


def update_key_use_counts(counters: Counters, old: Version | Upload | None, new: Version | Upload | None) -> None:
    """Update the use counts of named keys when the row `old` is replaced by `new`. None stands for no row."""
    if old is not None and old.encryption is not None:
        _add_to_key_use_count(counters, old, old.encryption, -1)
    if new is not None and new.encryption is not None:
        _add_to_key_use_count(counters, new, new.encryption, 1)


def _add_to_key_use_count(counters: Counters, row: Version | Upload, encryption: Encryption, step: int) -> None:
    wrapped = encryption.key_wrapped_by_named_key
    if wrapped is None:
        return
    row_key = key_use_row_key(wrapped.name, wrapped.key_id, wrapped.version)
    stored = counters.rows.get(row_key)
    use = KeyVersionUsage(wrapped.key_id, wrapped.version) if stored is None else decode_use(stored)
    if isinstance(row, Upload):
        use = replace(use, uploads=use.uploads + step)
    else:
        use = replace(use, versions=use.versions + step)
        if row.lock is not None and row.lock.hold:
            use = replace(use, held=use.held + step)
        if row.lock is not None and (retention := row.lock.retention) is not None:
            use = replace(use, retained=use.retained + step, until_ms=max(use.until_ms, retention.until_ms))
            if step > 0 and retention.dated_ms and (clock := counters.state.clock) is not None:
                end_ms = clock.running_ms + retention.until_ms - retention.dated_ms
                use = replace(use, running_until_ms=max(use.running_until_ms, end_ms))
            if not use.retained:
                use = replace(use, until_ms=0, running_until_ms=0)
    assert min(use.versions, use.uploads, use.held, use.retained) >= 0, "only what was added is removed"
    if use.total:
        counters.rows.put(row_key, encode_row(use))
    else:
        counters.rows.delete(row_key)
