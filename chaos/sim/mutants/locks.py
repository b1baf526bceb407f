"""Mutants of the checks of object lock (see `chaos.sim.mutants`). The lifecycle simulator must find them."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_lifecycle import simulate
from metaraft.protocol.locks import Lock, Retention
from metaraft.rows.schema import State
from metaraft.state import buckets, locks, objects, uploads, versions

_lock_mutant = partial(mutant, source="object lock", simulator=simulate)


@_lock_mutant("ignores a hold", versions, "check_lock_allows_removal")
def _(original: Any, state: State, lock: Lock | None, *, bypass: bool) -> Any:
    """a version under legal hold is removed"""
    return original(state, lock and Lock(lock.retention), bypass=bypass)


@_lock_mutant("bypasses a hold", versions, "check_lock_allows_removal")
def _(original: Any, state: State, lock: Lock | None, *, bypass: bool) -> Any:
    """a governance bypass also overrides a legal hold"""
    return original(state, Lock(lock.retention) if lock and bypass else lock, bypass=bypass)


@_lock_mutant("bypasses compliance", locks, "_is_retention_in_force")
def _(original: Any, state: State, retention: Retention | None, *, bypass: bool) -> bool:
    """a governance bypass also overrides COMPLIANCE mode"""
    return not bypass and bool(original(state, retention, bypass=False))


@_lock_mutant("bypasses unasked", locks, "_is_retention_in_force")
def _(original: Any, state: State, retention: Retention | None, **_named: Any) -> Any:
    """GOVERNANCE mode is bypassed even if the request does not ask for it"""
    return original(state, retention, bypass=True)


@_lock_mutant("ends retention by state time", locks, "_is_retention_in_force")
def _(original: Any, state: State, retention: Retention | None, *, bypass: bool) -> Any:
    """a retention period ends early because the clock is ten years ahead"""
    return original(replace(state, clock=None), retention, bypass=bypass)


@_lock_mutant("shortens a retention", locks, "_extends_retention")
def _(_: Any, old: Retention, new: Retention | None) -> bool:
    """a retention period can be shortened"""
    return new is not None and new.mode == old.mode


@_lock_mutant("changes the mode", locks, "_extends_retention")
def _(_: Any, old: Retention, new: Retention | None) -> bool:
    """the mode of a retention can be changed without a governance bypass"""
    return new is not None and new.until_ms >= old.until_ms


@_lock_mutant("removes a retention", locks, "_extends_retention")
def _(original: Any, old: Retention, new: Retention | None) -> bool:
    """a retention can be removed before it has expired"""
    return new is None or bool(original(old, new))


@_lock_mutant("writes without the default", objects, "lock_for_new_version")
def _(_: Any, _state: State, _bucket: Any, asked: Lock | None) -> Lock | None:
    """a put or a copy does not get the bucket's default retention"""
    return asked


@_lock_mutant("completes without the default", uploads, "lock_for_new_version")
def _(_: Any, _state: State, _bucket: Any, asked: Lock | None) -> Lock | None:
    """a completed upload does not get the bucket's default retention"""
    return asked


@_lock_mutant("suspends under lock", buckets, "check_lock_allows_versioning_change")
def _(*_: Any) -> None:
    """versioning can be suspended on a bucket with object lock"""
