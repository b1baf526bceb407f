"""Mutants of the rules for rewriting stored objects (see `chaos.sim.mutants`). The rewrite simulator must find them."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_rewrites import simulate
from metaraft.protocol.model import AssembledBody
from metaraft.rows.schema import PartRows
from metaraft.state import classes, conversion, rewrites, versions
from metaraft.state.trash import ReleasedParts

_rewrite_mutant = partial(mutant, simulator=simulate)

_OWNER = "rewrites: a draft is discarded when its version is deleted or its target format changes"
_FITS = "rewrites: a command must match the draft"


@_rewrite_mutant("keeps the draft of a deleted version", versions, "remove_from_rewrite_queue", _OWNER)
def _(original: Any, *arguments: Any) -> tuple[()]:
    """the chunks of an unfinished rewrite are never released after its version is deleted or replaced"""
    original(*arguments)
    return ()


@_rewrite_mutant("keeps a replaced draft", rewrites, "discard_unfinished_rewrite", _OWNER)
def _(*_: Any) -> tuple[()]:
    """the chunks of an unfinished rewrite are never released when another attempt replaces it"""
    return ()


@_rewrite_mutant("keeps an outdated goal", conversion, "remove_from_rewrite_queue", _OWNER)
def _(*_: Any) -> tuple[()]:
    """a version stays in the rewrite queue although its bucket's settings were changed back"""
    return ()


@_rewrite_mutant("swaps any draft", rewrites, "_check_rewrite_matches_queue_entry", _FITS)
def _(original: Any, subject: Any, command: Any) -> Any:
    """a rewrite installs the new body from another attempt, which may use a different encryption key"""
    draft = subject.queued.draft
    return original(subject, command if draft is None else replace(command, attempt=draft.attempt))


@_rewrite_mutant("joins two attempts", rewrites, "_references_before_index", _FITS)
def _(original: Any, begun: Any, start: int, seal: bytes) -> Any:
    """a rewritten part continues from chunks that were encrypted with another part key"""
    return original(begun, start, seal if begun is None else begun.seal)


@_rewrite_mutant(
    "trashes shared parts", rewrites, "release_deleted_version_body", "rewrites: a copy keeps the parts that it shares"
)
def _(original: Any, counters: Any, space: int, body: Any) -> Any:
    """a finished rewrite releases the old parts although a copy of the object still uses them"""
    released = original(counters, space, body)
    return ReleasedParts(rows=(PartRows(body.upload_id),)) if isinstance(body, AssembledBody) else released


@_rewrite_mutant(
    "overlooks new versions", versions, "start_version_conversion", "rewrites: every version reaches its target format"
)
def _(*_: Any) -> None:
    """a version that is written after the scan of its bucket is never rewritten"""


@_rewrite_mutant(
    "moves only the name", classes, "start_version_conversion", "rewrites: every version reaches its target format"
)
def _(*_: Any) -> None:
    """a transition changes the storage class of a version, but does not move its data"""


@_rewrite_mutant(
    "counts a moved version twice",
    classes,
    "update_storage_class_counts",
    "storage classes: their usage counts are exact",
)
def _(original: Any, counters: Any, stored: Any, sign: int) -> None:
    """a transition does not subtract a version from the usage of its previous storage class"""
    if sign > 0:
        original(counters, stored, sign)
