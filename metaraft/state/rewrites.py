"""Applies rewrites: the steward stores the content of a version again, and one command swaps the new content in. Does
no I/O.

Rules:
* `Convert` queues the versions that need new files to reach their **goal**, which is the scheme, encryption and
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
    ATTEMPT_BYTES,
    NoteRewriteError,
    Rewrite,
    StagePart,
    staged_references_max,
)
from metaraft.protocol.model import Assembled, Body, Bucket, ChunkRef, Inline, Part, PartHead, Parts, Version
from metaraft.protocol.results import MESSAGE_CHARACTERS_MAX, Failed, Result, refused
from metaraft.protocol.rewrites import Draft, Goal, Queued, goal_of, part_sizes
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import decode_part_head, find_part
from metaraft.rows.rewrites import find_queued, find_version
from metaraft.rows.schema import Assembly, Kind, PartRows, Trash, assembly_key, part_key
from metaraft.state.backups import note_rewritten
from metaraft.state.counters import Counters
from metaraft.state.key_uses import recount, unusable_key
from metaraft.state.locks import endangered
from metaraft.state.objects import invalid_part, parts_of
from metaraft.state.parts import PART_REFERENCES_MAX, part_heads
from metaraft.state.references import ChunkChange, check_copy, check_new, check_shared, write_references
from metaraft.state.replication_backlog import note_changed
from metaraft.state.rewrite_queue import obstructed, progress_of, put_progress, release_draft, set_queued
from metaraft.state.trash import add_trash, find_assembly, release_body
from metaraft.state.uploads import NONCE_BYTES
from metaraft.state.versions import Found

_DRAFT_CHANGED = refused("DraftChanged", "the draft of the version does not continue here")
_CODE_CHARACTERS_MAX = 64

_decode_version = msgspec.msgpack.Decoder(Version).decode


class _Subject(NamedTuple):
    """A version that is queued for a rewrite to its current storage settings. `sizes` has the number and size of each
    of its parts."""

    bucket: Bucket
    key: str
    found: Found
    queued: Queued
    sizes: tuple[tuple[int, int], ...]


def _subject(counters: Counters, bucket: Bucket, key: str, revision: int) -> _Subject | Failed:
    row = find_version(counters.rows, bucket, key, revision)
    found = None if row is None else Found(row[0], _decode_version(row[1]))
    queued = None if found is None else find_queued(counters.rows, found.row_key)
    if found is None or queued is None or queued.goal != goal_of(bucket, found.version):
        return refused("NotQueued", f"the version of revision {revision} does not wait for a rewrite")
    return _Subject(bucket, key, found, queued, part_sizes(found.version.body))


# ---- staging


def stage_part(counters: Counters, bucket: Bucket, command: StagePart) -> Result:
    """Add chunk references to the next part of a draft, which collects the new content of a version that is being
    rewritten."""
    if len(command.attempt) != ATTEMPT_BYTES or len(command.references) > staged_references_max(command.scheme):
        return refused("BadCommand", "the name of the attempt has another length, or the references are too many")
    subject = _subject(counters, bucket, command.key, command.revision)
    if isinstance(subject, Failed):
        return subject
    rows, space, old = counters.rows, bucket.space, subject.queued.draft
    draft = old if old is not None and old.attempt == command.attempt else None
    done = 0 if draft is None else draft.parts
    if done == len(subject.sizes) or subject.sizes[done][0] != command.number:
        return _DRAFT_CHANGED
    head, source = _source(counters, subject, command.number)
    seal = command.seal or head.seal
    begun = None if draft is None else find_part(rows, space, draft.upload_id, command.number)
    kept = _kept(begun, command.start, seal)
    if kept is None or not _is_in_place(command, kept):
        return _DRAFT_CHANGED
    changes = _check_references(counters, subject, command, source, kept)
    if isinstance(changes, Failed):
        return changes
    revision = counters.revise(space)
    write_references(counters, space, changes)
    dropped = release_draft(counters, bucket, old) if draft is None else ()
    restarted = (begun,) if begun is not None and not kept else ()
    add_trash(counters, space, revision, Trash(bucket.bucket_id, command.key, 0, restarted, dropped))
    draft = draft or _begin_draft(counters, subject, command, revision)
    references = kept + command.references
    head = replace(
        head,
        scheme=command.scheme,
        references=len(references),
        seal=seal,
        compressed=_is_compressed(subject.queued.goal, source),
        saved_bytes=head.with_chunks(references).saved_bytes,
    )
    rows.put(part_key(space, draft.upload_id, head.number), encode_row(head))
    rows.put(part_key(space, draft.upload_id, head.number, Kind.PART_CHUNKS), encode_row(references))
    size = _length(references)
    staged_bytes = draft.staged_bytes + size - (0 if begun is None else _length(begun.chunks))
    draft = replace(draft, parts=done + (size == head.size), staged_bytes=staged_bytes)
    set_queued(counters, bucket, subject.found.row_key, subject.queued, replace(subject.queued, draft=draft))
    put_progress(counters, bucket, obstructed(counters, progress_of(counters, bucket), command.epoch, ""))
    return Done(revision)


def _kept(begun: Part | None, start: int, seal: bytes) -> tuple[ChunkRef, ...] | None:
    """Return the references of a partly staged part that precede the index `start`, or None if `start` does not
    continue the part.

    Each attempt to encrypt a part has its own key and seal, so the references of two attempts must not be joined.
    """
    if not start:
        return ()
    return begun.chunks if begun is not None and (len(begun.chunks), begun.seal) == (start, seal) else None


def _is_in_place(command: StagePart, kept: tuple[ChunkRef, ...]) -> bool:
    """Return whether the command's new chunks start at the byte offset where the `kept` references end.

    Two attempts may split a part into different chunks, and an unencrypted part has no seal that distinguishes the
    attempts.
    """
    return not (command.compress or command.decompress) or command.offset == _length(kept)


def _is_compressed(goal: Goal, source: Part) -> bool:
    return goal.compress if goal.needs_new_chunks else source.compressed


def _source(counters: Counters, subject: _Subject, number: int) -> tuple[PartHead, Part]:
    """Return the head and the content of a part of the version that is being rewritten.

    For a part that is stored inside the version's row, the head is constructed.
    """
    body, space = subject.found.version.body, subject.bucket.space
    if isinstance(body, Parts):
        part = body.parts[number - 1]
        return PartHead(number, 0, "", part.size, part.md5, part.scheme, 0, part.checksums, part.seal), part
    assert isinstance(body, Assembled), "other bodies have no parts"
    head = counters.rows.get(part_key(space, body.upload_id, number))
    stored = find_part(counters.rows, space, body.upload_id, number)
    assert head is not None, "a completed object has its parts"
    assert stored is not None, "a completed object has its parts"
    return decode_part_head(head), stored


def _check_references(
    counters: Counters, subject: _Subject, command: StagePart, source: Part, kept: tuple[ChunkRef, ...]
) -> list[ChunkChange] | Failed:
    """Validate the references that a command appends after the `kept` references of a part.

    Returns the changes to chunk rows, or an error if the references do not fit the queued rewrite.
    """
    goal, space, references = subject.queued.goal, subject.bucket.space, command.references
    asked = Goal(command.scheme, command.encryption is not None, command.compress, command.decompress)
    needs_seal = goal.encrypt or (goal.needs_new_chunks and bool(source.seal))
    if asked != replace(goal, scheme=goal.scheme_of(source.size)) or bool(command.seal) != needs_seal:
        return refused("NotQueued", "the version waits for another rewrite than this one")
    added = Part(_length(references), b"", references, command.scheme, compressed=_is_compressed(goal, source))
    if goal.needs_new_chunks:
        fits = _length(kept) + added.size <= source.size and len(kept) + len(references) <= PART_REFERENCES_MAX
    else:
        fits = references == source.chunks[len(kept) : len(kept) + len(references)]
    if not fits or invalid_part(added) is not None or (source.size and not references):
        return refused("BadBody", f"these are not the next references of part {command.number}")
    if not goal.needs_new_chunks and goal.has(source):
        return check_copy(counters, space, (added,))
    return check_new(counters, space, command.scheme, (added,), command.chunks)


def _begin_draft(counters: Counters, subject: _Subject, command: StagePart, revision: int) -> Draft:
    """Create the draft that collects the new parts of a version.

    The draft inherits the nonce and the ASSEMBLY row of the upload that it replaces, so that a repeated request to
    complete that upload still gets its result.
    """
    body, space = subject.found.version.body, subject.bucket.space
    source_id = body.upload_id if isinstance(body, Assembled) else bytes(NONCE_BYTES)
    upload_id = revision.to_bytes(8) + source_id[-NONCE_BYTES:]
    assembly = find_assembly(counters, space, source_id) or Assembly(1, 0, existed=False, versioning="off")
    counters.rows.insert(assembly_key(space, upload_id), encode_row(replace(assembly, count=1, bucket_id=0)))
    return Draft(command.attempt, upload_id, command.encryption)


def _length(references: tuple[ChunkRef, ...]) -> int:
    return sum(ref.length for ref in references)


# ---- swapping


def rewrite(counters: Counters, bucket: Bucket, command: Rewrite) -> Result:
    """Replace the content of a version with its rewritten content, and remove the version from the rewrite queue."""
    subject = _subject(counters, bucket, command.key, command.revision)
    if isinstance(subject, Failed):
        return subject
    if (failed := _unfit(subject, command) or unusable_key(counters, command.encryption)) is not None:
        return failed
    row_key, old, queued, space = subject.found.row_key, subject.found.version, subject.queued, bucket.space
    if command.encryption is not None and counters.state.level >= 4:
        failed = endangered(counters.rows, counters.state, old.lock, command.encryption.key.name)
    if failed is not None:
        return failed
    revision, body = counters.revise(space), command.inline or old.body
    if queued.draft is not None:
        upload_id = queued.draft.upload_id
        body = Assembled.of(upload_id, [*part_heads(counters, space, upload_id).values()])
        if (failed := check_shared(counters, bucket, parts_of(counters, space, body))) is not None:
            _trash(counters, subject, revision, (), release_draft(counters, bucket, queued.draft))
            set_queued(counters, bucket, row_key, queued, replace(queued, draft=None))
            return failed
        if isinstance(old.body, Parts):
            body = _into_row(counters, space, body)
        note_rewritten(counters, space, old.revision)
    new = replace(old, body=body, encryption=command.encryption or old.encryption)
    if not new.ended:
        new = note_changed(counters, bucket, command.key, old, new)
        counters.add_saving(bucket, old, -1)
        counters.add_saving(bucket, new, 1)
    counters.rows.put(row_key, encode_row(new))
    recount(counters, old, new)
    released = release_body(counters, space, old.body)
    _trash(counters, subject, revision, released.parts, released.rows)
    set_queued(counters, bucket, row_key, queued, None)
    sums = obstructed(counters, progress_of(counters, bucket), command.epoch, "")
    put_progress(counters, bucket, replace(sums, done=sums.done + 1, done_bytes=sums.done_bytes + old.size))
    return Done(revision)


def _unfit(subject: _Subject, command: Rewrite) -> Failed | None:
    version, draft, inline = subject.found.version, subject.queued.draft, command.inline
    if (command.encryption is not None) != subject.queued.goal.encrypt:
        return refused("NotQueued", "the version waits for another rewrite than this one")
    if subject.sizes and (draft is None or (draft.attempt, draft.parts) != (command.attempt, len(subject.sizes))):
        return _DRAFT_CHANGED
    if isinstance(version.body, Inline):
        fits = inline is not None and bool(inline.seal) and len(inline.data) == version.size
    else:
        fits = inline is None
    if not fits or (command.encryption is not None and not command.encryption.list_tag):
        return refused("BadBody", "the new content has another form or size than the version, or lacks a seal")
    return None


def _into_row(counters: Counters, space: int, body: Assembled) -> Body:
    """Delete the separate part rows of a draft, and return a body that stores these parts inside the version's row."""
    parts = tuple(parts_of(counters, space, body))
    for number, _ in body.parts:
        counters.rows.delete(part_key(space, body.upload_id, number))
        counters.rows.delete(part_key(space, body.upload_id, number, Kind.PART_CHUNKS))
    counters.rows.delete(assembly_key(space, body.upload_id))
    return Parts(parts)


def _trash(
    counters: Counters, subject: _Subject, revision: int, parts: tuple[Part, ...], rows: tuple[PartRows, ...]
) -> None:
    add_trash(counters, subject.bucket.space, revision, Trash(subject.bucket.bucket_id, subject.key, 0, parts, rows))


# ---- failures


def note_rewrite_error(counters: Counters, bucket: Bucket, command: NoteRewriteError) -> Result:
    """Store the error of a failed rewrite, so that the operator can see it."""
    message = command.message[:MESSAGE_CHARACTERS_MAX]
    if not command.key:
        sums = progress_of(counters, bucket)
        put_progress(counters, bucket, obstructed(counters, sums, command.epoch, message if sums.left else ""))
        return Done(counters.revision(bucket.space))
    subject = _subject(counters, bucket, command.key, command.revision)
    if isinstance(subject, Failed):
        return subject
    failed = replace(subject.queued, error=command.code[:_CODE_CHARACTERS_MAX] or "Unknown")
    set_queued(counters, bucket, subject.found.row_key, subject.queued, failed)
    sums = replace(progress_of(counters, bucket), failure=f"{command.key}: {message}")
    put_progress(counters, bucket, obstructed(counters, sums, command.epoch, ""))
    return Done(counters.revision(bucket.space))
