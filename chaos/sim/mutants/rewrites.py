"""Mutants of the rules of rewrites: see `chaos.sim.mutants`. The simulator of rewrites must find them."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_rewrites import simulate
from metaraft.protocol.model import Assembled
from metaraft.rows.schema import PartRows
from metaraft.state import classes, conversion, rewrites, versions
from metaraft.state.trash import Released

_rewrite_mutant = partial(mutant, simulator=simulate)

_OWNER = "rewrites: a draft ends with its version or its goal"
_FITS = "rewrites: a command must fit the draft"


@_rewrite_mutant("keeps the draft of a deleted version", versions, "unqueue", _OWNER)
def _(original: Any, *arguments: Any) -> tuple[()]:
    """the draft of a version that is deleted or replaced does not go to the trash"""
    original(*arguments)
    return ()


@_rewrite_mutant("keeps a replaced draft", rewrites, "release_draft", _OWNER)
def _(*_: Any) -> tuple[()]:
    """a draft that another attempt replaces does not go to the trash"""
    return ()


@_rewrite_mutant("keeps an outdated goal", conversion, "unqueue", _OWNER)
def _(*_: Any) -> tuple[()]:
    """a version stays in the queue although its bucket has changed back"""
    return ()


@_rewrite_mutant("swaps any draft", rewrites, "_unfit", _FITS)
def _(original: Any, subject: Any, command: Any) -> Any:
    """a swap does not check that the complete draft is that of its own attempt, and so of its key"""
    draft = subject.queued.draft
    return original(subject, command if draft is None else replace(command, attempt=draft.attempt))


@_rewrite_mutant("joins two attempts", rewrites, "_kept", _FITS)
def _(original: Any, begun: Any, start: int, seal: bytes) -> Any:
    """a part continues with references that were encrypted under another part key"""
    return original(begun, start, seal if begun is None else begun.seal)


@_rewrite_mutant("trashes shared parts", rewrites, "release_body", "rewrites: a copy keeps the parts that it shares")
def _(original: Any, counters: Any, space: int, body: Any) -> Any:
    """a swap sends the old parts to the trash although a copy still has them"""
    released = original(counters, space, body)
    return Released(rows=(PartRows(body.upload_id),)) if isinstance(body, Assembled) else released


@_rewrite_mutant("overlooks new versions", versions, "convert_version", "rewrites: every version reaches its goal")
def _(*_: Any) -> None:
    """a version that arrives after the scan of its bucket keeps the form in which it was stored"""


@_rewrite_mutant("moves only the name", classes, "convert_version", "rewrites: every version reaches its goal")
def _(*_: Any) -> None:
    """a transition changes the class of a version, and leaves its data where it is"""


@_rewrite_mutant("counts a moved version twice", classes, "count_member", "classes: their counts are exact")
def _(original: Any, counters: Any, stored: Any, sign: int) -> None:
    """a transition does not take a version out of the counts of its previous class"""
    if sign > 0:
        original(counters, stored, sign)
