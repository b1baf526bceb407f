"""Applies rewrites: the steward stores the content of a version again, and one command swaps the new content in. Does
no I/O.

Rules:
* `ConvertChunks` queues the versions that need new files to reach their **goal**, which is the scheme, encryption and
  compression that they should have (`metaraft.protocol.rewrites`).
* The new parts are collected in a **draft**, a bounded number of references at a time. A draft has the same rows as a
  completed upload, and its references count like any others. So its chunks are repaired, and are not garbage-collected.
* A draft belongs to a REWRITE row, and that row belongs to a version. Any command that removes the row or the version
  moves the draft to the trash, so no failure of a steward leaks space.
* `Rewrite` gives the version the draft's parts, and moves the old parts to the trash unless a copy shares them. The
  revision, ETag, digests, date, tags, ACL and lock stay the same. Usage, quotas and the change feed are not affected.
* A draft that only changes the scheme must repeat the version's references exactly. So it cannot change the content,
  and the seals of an encrypted version stay valid.
* A command checks everything before it writes the first row. Commands of an earlier attempt may arrive at any time, so
  each command is checked against the current state of the draft.
"""

from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.rewrites import (
    ATTEMPT_ID_BYTES,
    RecordRewriteError,
    Rewrite,
    StagePart,
    staged_references_max,
)
from metaraft.protocol.model import AssembledBody, Body, Bucket, ChunkRef, Inline, Part, PartHead, Parts, Version
from metaraft.protocol.results import MESSAGE_CHARACTERS_MAX, Failed, Result, refused
from metaraft.protocol.rewrites import QueuedRewrite, RewriteDraft, StorageGoal, part_sizes, target_storage_format
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import decode_part_head, find_part
from metaraft.rows.rewrites import find_rewrite_queue_entry, find_version
from metaraft.rows.schema import Kind, PartRows, TrashRow, UploadAssembly, part_key, upload_assembly_key
from metaraft.state.backups import mark_backups_outdated
from metaraft.state.counters import Counters
from metaraft.state.key_uses import check_named_key_usable, update_key_use_counts
from metaraft.state.locks import check_lock_allows_encryption_key
from metaraft.state.objects import invalid_part_reason, iter_body_parts
from metaraft.state.parts import PART_REFERENCES_MAX, read_parts_metadata
from metaraft.state.references import (
    ChunkChange,
    check_shared_chunks_durable,
    plan_copied_chunk_references,
    plan_new_chunk_references,
    write_chunk_references,
)
from metaraft.state.replication_backlog import replicate_version_change
from metaraft.state.rewrite_queue import (
    discard_unfinished_rewrite,
    put_rewrite_progress,
    read_rewrite_progress,
    update_rewrite_queue_entry,
    with_rewrite_blocking_reason,
)
from metaraft.state.trash import find_upload_assembly, release_deleted_version_body, write_trash_row
from metaraft.state.uploads import NONCE_BYTES
from metaraft.state.versions import VersionRow

_DRAFT_CHANGED = refused("DraftChanged", "the draft of the version does not continue here")
_CODE_CHARACTERS_MAX = 64

_decode_version = msgspec.msgpack.Decoder(Version).decode


class _VersionQueuedForRewrite(NamedTuple):
    """A version that is queued for a rewrite to its current storage settings. `sizes` has the number and size of each
    of its parts."""

    bucket: Bucket
    key: str
    found: VersionRow
    queued: QueuedRewrite
    sizes: tuple[tuple[int, int], ...]


def _find_queued_version(
    counters: Counters, bucket: Bucket, key: str, revision: int
) -> _VersionQueuedForRewrite | Failed:
    row = find_version(counters.rows, bucket, key, revision)
    found = None if row is None else VersionRow(row[0], _decode_version(row[1]))
    queued = None if found is None else find_rewrite_queue_entry(counters.rows, found.row_key)
    if found is None or queued is None or queued.goal != target_storage_format(bucket, found.version):
        return refused("NotQueued", f"the version of revision {revision} does not wait for a rewrite")
    return _VersionQueuedForRewrite(bucket, key, found, queued, part_sizes(found.version.body))


# ---- storing the rewritten parts


def stage_rewritten_part(counters: Counters, bucket: Bucket, command: StagePart) -> Result:
    """Add chunk references to the next part of a draft, which collects the new content of a version that is being
    rewritten."""
    if len(command.attempt) != ATTEMPT_ID_BYTES or len(command.references) > staged_references_max(command.scheme):
        return refused("BadCommand", "the name of the attempt has another length, or the references are too many")
    queued_version = _find_queued_version(counters, bucket, command.key, command.revision)
    if isinstance(queued_version, Failed):
        return queued_version
    rows, space, old = counters.rows, bucket.space, queued_version.queued.draft
    draft = old if old is not None and old.attempt == command.attempt else None
    done = 0 if draft is None else draft.parts
    if done == len(queued_version.sizes) or queued_version.sizes[done][0] != command.number:
        return _DRAFT_CHANGED
    head, source = _read_source_part(counters, queued_version, command.number)
    seal = command.seal or head.seal
    begun = None if draft is None else find_part(rows, space, draft.upload_id, command.number)
    kept = _references_before_index(begun, command.start, seal)
    if kept is None or not _starts_where_kept_chunks_end(command, kept):
        return _DRAFT_CHANGED
    changes = _plan_staged_references(counters, queued_version, command, source, kept)
    if isinstance(changes, Failed):
        return changes
    revision = counters.next_revision(space)
    write_chunk_references(counters, space, changes)
    dropped = discard_unfinished_rewrite(counters, bucket, old) if draft is None else ()
    restarted = (begun,) if begun is not None and not kept else ()
    write_trash_row(counters, space, revision, TrashRow(bucket.bucket_id, command.key, 0, restarted, dropped))
    draft = draft or _start_collecting_rewritten_parts(counters, queued_version, command, revision)
    references = kept + command.references
    head = replace(
        head,
        scheme=command.scheme,
        references=len(references),
        seal=seal,
        compressed=_will_part_be_compressed(queued_version.queued.goal, source),
        saved_bytes=head.with_chunks(references).saved_bytes,
    )
    rows.put(part_key(space, draft.upload_id, head.number), encode_row(head))
    rows.put(part_key(space, draft.upload_id, head.number, Kind.PART_CHUNKS), encode_row(references))
    size = _total_length(references)
    staged_bytes = draft.staged_bytes + size - (0 if begun is None else _total_length(begun.chunks))
    draft = replace(draft, parts=done + (size == head.size), staged_bytes=staged_bytes)
    update_rewrite_queue_entry(
        counters,
        bucket,
        queued_version.found.row_key,
        queued_version.queued,
        replace(queued_version.queued, draft=draft),
    )
    put_rewrite_progress(
        counters,
        bucket,
        with_rewrite_blocking_reason(counters, read_rewrite_progress(counters, bucket), command.epoch, ""),
    )
    return Done(revision)


def _references_before_index(begun: Part | None, start: int, seal: bytes) -> tuple[ChunkRef, ...] | None:
    """Return the chunk references of a partly rewritten part that precede the index `start`, or None if `start` does
    not continue the part.

    Each attempt to encrypt a part has its own encryption key, stored wrapped in `seal`, so the references of two
    attempts must not be joined.
    """
    if not start:
        return ()
    return begun.chunks if begun is not None and (len(begun.chunks), begun.seal) == (start, seal) else None


def _starts_where_kept_chunks_end(command: StagePart, kept: tuple[ChunkRef, ...]) -> bool:
    """Return whether the command's new chunks start at the byte offset where the `kept` chunk references end.

    This check is needed because two attempts to rewrite a part may split it into different chunks. Only an encrypted
    part has a `seal` (its encrypted key and digests) that distinguishes the attempts.
    """
    return not (command.compress or command.decompress) or command.offset == _total_length(kept)


def _will_part_be_compressed(goal: StorageGoal, source: Part) -> bool:
    return goal.compress if goal.needs_new_chunks else source.compressed


def _read_source_part(
    counters: Counters, queued_version: _VersionQueuedForRewrite, number: int
) -> tuple[PartHead, Part]:
    """Return the metadata (size, ETag, checksums) and the chunk references of a part of the version that is being
    rewritten.

    A part inside the version's row has no stored `PartHead`, so one is constructed.
    """
    body, space = queued_version.found.version.body, queued_version.bucket.space
    if isinstance(body, Parts):
        part = body.parts[number - 1]
        return PartHead(number, 0, "", part.size, part.md5, part.scheme, 0, part.checksums, part.seal), part
    assert isinstance(body, AssembledBody), "other bodies have no parts"
    head = counters.rows.get(part_key(space, body.upload_id, number))
    stored = find_part(counters.rows, space, body.upload_id, number)
    assert head is not None, "a completed object has its parts"
    assert stored is not None, "a completed object has its parts"
    return decode_part_head(head), stored


def _plan_staged_references(
    counters: Counters,
    queued_version: _VersionQueuedForRewrite,
    command: StagePart,
    source: Part,
    kept: tuple[ChunkRef, ...],
) -> list[ChunkChange] | Failed:
    """Validate the chunk references that a rewrite command appends after the `kept` references of a part.

    Returns the changes to chunk rows, or an error if the references do not fit the queued rewrite.
    """
    goal, space, references = queued_version.queued.goal, queued_version.bucket.space, command.references
    requested = StorageGoal(command.scheme, command.encryption is not None, command.compress, command.decompress)
    needs_seal = goal.encrypt or (goal.needs_new_chunks and bool(source.seal))
    if requested != replace(goal, scheme=goal.scheme_for_size(source.size)) or bool(command.seal) != needs_seal:
        return refused("NotQueued", "the version waits for another rewrite than this one")
    added = Part(
        _total_length(references), b"", references, command.scheme, compressed=_will_part_be_compressed(goal, source)
    )
    if goal.needs_new_chunks:
        fits = _total_length(kept) + added.size <= source.size and len(kept) + len(references) <= PART_REFERENCES_MAX
    else:
        fits = references == source.chunks[len(kept) : len(kept) + len(references)]
    if not fits or invalid_part_reason(added) is not None or (source.size and not references):
        return refused("BadBody", f"these are not the next references of part {command.number}")
    if not goal.needs_new_chunks and goal.has_target_scheme(source):
        return plan_copied_chunk_references(counters, space, (added,))
    return plan_new_chunk_references(counters, space, command.scheme, (added,), command.chunks)


def _start_collecting_rewritten_parts(
    counters: Counters, queued_version: _VersionQueuedForRewrite, command: StagePart, revision: int
) -> RewriteDraft:
    """Create the draft of a rewrite, which collects the new parts of a version.

    The draft inherits the upload id's nonce and the ASSEMBLY row (the reference count of the parts) from the upload
    that it replaces, so that a repeated request to complete that upload still gets its result.
    """
    body, space = queued_version.found.version.body, queued_version.bucket.space
    source_id = body.upload_id if isinstance(body, AssembledBody) else bytes(NONCE_BYTES)
    upload_id = revision.to_bytes(8) + source_id[-NONCE_BYTES:]
    assembly = find_upload_assembly(counters, space, source_id) or UploadAssembly(1, 0, existed=False, versioning="off")
    counters.rows.insert(upload_assembly_key(space, upload_id), encode_row(replace(assembly, count=1, bucket_id=0)))
    return RewriteDraft(command.attempt, upload_id, command.encryption)


def _total_length(references: tuple[ChunkRef, ...]) -> int:
    return sum(ref.length for ref in references)


# ---- replacing a version's content


def commit_rewrite(counters: Counters, bucket: Bucket, command: Rewrite) -> Result:
    """Replace the content of a version with its rewritten content, and remove the version from the rewrite queue."""
    queued_version = _find_queued_version(counters, bucket, command.key, command.revision)
    if isinstance(queued_version, Failed):
        return queued_version
    if (
        failed := _check_rewrite_matches_queue_entry(queued_version, command)
        or check_named_key_usable(counters, command.encryption)
    ) is not None:
        return failed
    row_key, old, queued, space = (
        queued_version.found.row_key,
        queued_version.found.version,
        queued_version.queued,
        bucket.space,
    )
    if command.encryption is not None and counters.state.level >= 4:
        failed = check_lock_allows_encryption_key(counters.rows, counters.state, old.lock, command.encryption.key.name)
    if failed is not None:
        return failed
    revision, body = counters.next_revision(space), command.inline or old.body
    if queued.draft is not None:
        upload_id = queued.draft.upload_id
        body = AssembledBody.from_parts_metadata(upload_id, [*read_parts_metadata(counters, space, upload_id).values()])
        if (
            failed := check_shared_chunks_durable(counters, bucket, iter_body_parts(counters, space, body))
        ) is not None:
            _move_parts_to_trash(
                counters, queued_version, revision, (), discard_unfinished_rewrite(counters, bucket, queued.draft)
            )
            update_rewrite_queue_entry(counters, bucket, row_key, queued, replace(queued, draft=None))
            return failed
        if isinstance(old.body, Parts):
            body = _embed_rewritten_parts(counters, space, body)
        mark_backups_outdated(counters, space, old.revision)
    new = replace(old, body=body, encryption=command.encryption or old.encryption)
    if not new.ended:
        new = replicate_version_change(counters, bucket, command.key, old, new)
        counters.add_compression_saving(bucket, old, -1)
        counters.add_compression_saving(bucket, new, 1)
    counters.rows.put(row_key, encode_row(new))
    update_key_use_counts(counters, old, new)
    released = release_deleted_version_body(counters, space, old.body)
    _move_parts_to_trash(counters, queued_version, revision, released.parts, released.rows)
    update_rewrite_queue_entry(counters, bucket, row_key, queued, None)
    sums = with_rewrite_blocking_reason(counters, read_rewrite_progress(counters, bucket), command.epoch, "")
    put_rewrite_progress(counters, bucket, replace(sums, done=sums.done + 1, done_bytes=sums.done_bytes + old.size))
    return Done(revision)


def _check_rewrite_matches_queue_entry(queued_version: _VersionQueuedForRewrite, command: Rewrite) -> Failed | None:
    version, draft, inline = queued_version.found.version, queued_version.queued.draft, command.inline
    if (command.encryption is not None) != queued_version.queued.goal.encrypt:
        return refused("NotQueued", "the version waits for another rewrite than this one")
    if queued_version.sizes and (
        draft is None or (draft.attempt, draft.parts) != (command.attempt, len(queued_version.sizes))
    ):
        return _DRAFT_CHANGED
    if isinstance(version.body, Inline):
        fits = inline is not None and bool(inline.seal) and len(inline.data) == version.size
    else:
        fits = inline is None
    if not fits or (command.encryption is not None and not command.encryption.list_tag):
        return refused("BadBody", "the new content has another form or size than the version, or lacks a seal")
    return None


def _embed_rewritten_parts(counters: Counters, space: int, body: AssembledBody) -> Body:
    """Delete the separate rows of a version's rewritten parts, and return a body that stores these parts inside the
    version's row."""
    parts = tuple(iter_body_parts(counters, space, body))
    for number, _ in body.parts:
        counters.rows.delete(part_key(space, body.upload_id, number))
        counters.rows.delete(part_key(space, body.upload_id, number, Kind.PART_CHUNKS))
    counters.rows.delete(upload_assembly_key(space, body.upload_id))
    return Parts(parts)


def _move_parts_to_trash(
    counters: Counters,
    queued_version: _VersionQueuedForRewrite,
    revision: int,
    parts: tuple[Part, ...],
    rows: tuple[PartRows, ...],
) -> None:
    write_trash_row(
        counters,
        queued_version.bucket.space,
        revision,
        TrashRow(queued_version.bucket.bucket_id, queued_version.key, 0, parts, rows),
    )


# ---- failures


def record_rewrite_error(counters: Counters, bucket: Bucket, command: RecordRewriteError) -> Result:
    """Store the error of a failed rewrite, so that the operator can see it."""
    message = command.message[:MESSAGE_CHARACTERS_MAX]
    if not command.key:
        sums = read_rewrite_progress(counters, bucket)
        put_rewrite_progress(
            counters, bucket, with_rewrite_blocking_reason(counters, sums, command.epoch, message if sums.left else "")
        )
        return Done(counters.revision(bucket.space))
    queued_version = _find_queued_version(counters, bucket, command.key, command.revision)
    if isinstance(queued_version, Failed):
        return queued_version
    failed = replace(queued_version.queued, error=command.code[:_CODE_CHARACTERS_MAX] or "Unknown")
    update_rewrite_queue_entry(counters, bucket, queued_version.found.row_key, queued_version.queued, failed)
    sums = replace(read_rewrite_progress(counters, bucket), failure=f"{command.key}: {message}")
    put_rewrite_progress(counters, bucket, with_rewrite_blocking_reason(counters, sums, command.epoch, ""))
    return Done(counters.revision(bucket.space))
