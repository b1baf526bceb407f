"""Computes what the lifecycle rules of a bucket expire or transition, and when. Does no I/O.

* An age in days is added to a time, and the sum is rounded up to the next midnight UTC.
* The age of a noncurrent version counts from the creation of its successor.
* If several rules apply, the earliest wins.
* A version only moves to a colder storage class. If several transitions are due, the coldest class wins.
* A version smaller than 128 KiB is only moved by a rule that has a condition on the size.
* A delete marker has no tags and no size, so only a rule without such conditions applies to it.
* A multipart upload has the tags of its future object, and no size.

Source: S3, 'Lifecycle configuration elements' and 'How Amazon S3 handles conflicts in lifecycle configurations'.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import NamedTuple

from api.core.operations.lifecycle.configuration import Configuration, Expiration, NoncurrentExpiration, Rule
from api.runtime.http.timestamps import parse_iso_ms
from cluster.limits import KIB
from metaraft.protocol.commands.lifecycle import COLDNESS, is_colder_storage_class
from metaraft.protocol.queries.lifecycle_filter import ALWAYS_MS, FILTER_CONDITIONS_MAX, FilterCondition

TRANSITION_BYTES_MIN = 128 * KIB
"""The minimum size of a version that a transition moves, which is S3's default."""

_CLASSES_FOR_ANY_SIZE = ("GLACIER", "DEEP_ARCHIVE")
"""The storage classes that accept versions of any size if the minimum size is set to `varies_by_storage_class`."""


class ScheduledAction(NamedTuple):
    """An expiration or transition that the rule `rule_id` schedules for the time `due_ms`.

    The action only applies while the version still has the `tags`, and at least `newer` noncurrent versions are newer.
    With a `storage_class`, the action is a transition to that class.
    """

    due_ms: int
    rule_id: str
    tags: dict[str, str]
    newer: int = 0
    storage_class: str = ""


class _CompiledRule:
    """An enabled lifecycle rule, preprocessed for fast matching."""

    def __init__(self, rule: Rule) -> None:
        scope, expiration = rule.scope, rule.expiration or Expiration()
        uploads = rule.abort_incomplete_multipart_upload
        self.id = rule.id
        self.prefix = scope.prefix or ""
        self.tags = {tag.key: tag.value for tag in scope.tags}
        self.above, self.below = scope.object_size_greater_than, scope.object_size_less_than
        self.days = expiration.days
        self.date_ms = None if expiration.date is None else parse_iso_ms(expiration.date)
        self.markers = bool(expiration.expired_object_delete_marker)
        self.noncurrent = rule.noncurrent_version_expiration
        self.upload_days = None if uploads is None else uploads.days_after_initiation
        self.moves = [(one, parse_iso_ms(one.date or "") or 0) for one in rule.transitions]
        self.noncurrent_moves = rule.noncurrent_version_transitions
        self.for_versions = any(
            (self.days, self.date_ms is not None, self.markers, self.noncurrent, rule.transition_classes)
        )

    def matches(self, size: int | None, tags: Mapping[str, str]) -> bool:
        if size is None:
            fits = not (self.above or self.below)
        else:
            fits = (self.above is None or size > self.above) and (self.below is None or size < self.below)
        return fits and self.tags.items() <= tags.items()


class Rules:
    """The enabled rules of a lifecycle configuration, indexed for lookup. `day_ms` is the length of a day.

    The cost of a lookup does not grow with the number of rules for other prefixes or other tags. Every key that a rule
    can expire or transition begins with one of `version_prefixes` or `upload_prefixes`. These prefixes are in listing
    order, and none of them begins with another.
    """

    def __init__(self, configuration: Configuration, day_ms: int) -> None:
        enabled = [_CompiledRule(rule) for rule in configuration.rules if rule.status == "Enabled"]
        self.day_ms = day_ms
        varies = configuration.transition_default_minimum_object_size == "varies_by_storage_class"
        self._take_small = _CLASSES_FOR_ANY_SIZE if varies else ()
        self.has_moves = any(rule.moves or rule.noncurrent_moves for rule in enabled)
        self._by_prefix: dict[str, dict[tuple[str, str] | None, list[_CompiledRule]]] = {}
        for rule in enabled:
            by_tag = self._by_prefix.setdefault(rule.prefix, {})
            by_tag.setdefault(next(iter(rule.tags.items()), None), []).append(rule)
        self._lengths = sorted({len(prefix) for prefix in self._by_prefix})
        self.version_prefixes = _outermost_prefixes(rule.prefix for rule in enabled if rule.for_versions)
        self.upload_prefixes = _outermost_prefixes(rule.prefix for rule in enabled if rule.upload_days)
        self._under: dict[str, list[_CompiledRule]] = {prefix: [] for prefix in self.version_prefixes}
        for rule in enabled:
            if rule.for_versions:
                self._under[self.version_prefixes[bisect_right(self.version_prefixes, rule.prefix) - 1]].append(rule)

    def listing_filters_for_due_keys(self, prefix: str, passed_ms: int) -> tuple[FilterCondition, ...]:
        """Return filter conditions for listing the keys under `prefix`, which is one of the `version_prefixes`.

        Every key with an action due at `passed_ms` meets at least one condition. If there are too many conditions, they
        are merged into broader ones.
        """
        found = [one for rule in self._under[prefix] for one in self._listing_conditions_for_rule(rule, passed_ms)]
        if len(found) <= FILTER_CONDITIONS_MAX:
            return tuple(found)
        kinds = [[one for one in found if one.of == kind] for kind in ("current", "noncurrent", "marker")]
        return tuple(
            FilterCondition(some[0].of, max(one.before_ms for one in some), newer=min(one.newer for one in some))
            for some in kinds
            if some
        )

    def current_version_expiration(
        self, key: str, created_ms: int, size: int, tags: Mapping[str, str]
    ) -> ScheduledAction | None:
        """Return when a current version expires, or None if no rule expires it. The version must not be a delete
        marker."""
        return _earliest_action(
            ScheduledAction(due_ms, rule.id, rule.tags)
            for rule in self._matching_rules(key, size, tags)
            if (due_ms := self._due_time_after_days(created_ms, rule.days) if rule.days else rule.date_ms) is not None
        )

    def noncurrent_version_expiration(
        self, key: str, since_ms: int, newer: int, size: int | None, tags: Mapping[str, str]
    ) -> ScheduledAction | None:
        """Return when a noncurrent version expires, or None if no rule expires it.

        The version has been noncurrent since `since_ms`, and `newer` noncurrent versions are newer. `size` is None for
        a delete marker.
        """
        return _earliest_action(
            self._schedule_noncurrent_action(rule, rule.noncurrent, since_ms)
            for rule in self._matching_rules(key, size, tags)
            if rule.noncurrent is not None and newer >= (rule.noncurrent.newer_noncurrent_versions or 0)
        )

    def current_version_transitions(
        self, key: str, created_ms: int, size: int, tags: Mapping[str, str]
    ) -> Iterator[ScheduledAction]:
        """Yield the scheduled transitions of a current version. The version must not be a delete marker."""
        for rule in self._matching_rules(key, size, tags):
            for move, date_ms in rule.moves:
                if self._is_large_enough_to_transition(rule, size, move.storage_class):
                    due_ms = date_ms if move.days is None else self._due_time_after_days(created_ms, move.days)
                    yield ScheduledAction(due_ms, rule.id, rule.tags, 0, move.storage_class)

    def noncurrent_version_transitions(
        self, key: str, since_ms: int, newer: int, size: int, tags: Mapping[str, str]
    ) -> Iterator[ScheduledAction]:
        """Yield the scheduled transitions of a noncurrent version that is not a delete marker. The arguments are the
        same as for `noncurrent_version_expiration`."""
        for rule in self._matching_rules(key, size, tags):
            for move in rule.noncurrent_moves:
                kept = move.newer_noncurrent_versions or 0
                if newer >= kept and self._is_large_enough_to_transition(rule, size, move.storage_class):
                    due_ms = self._due_time_after_days(since_ms, move.noncurrent_days)
                    yield ScheduledAction(due_ms, rule.id, rule.tags, kept, move.storage_class)

    def delete_marker_expiration(self, key: str, created_ms: int) -> ScheduledAction | None:
        """Return when a delete marker that is the only version of its key expires, or None if no rule expires it."""
        return _earliest_action(
            ScheduledAction(self._due_time_after_days(created_ms, rule.days) if rule.days else 0, rule.id, {})
            for rule in self._matching_rules(key, None, {})
            if rule.days or rule.markers
        )

    def upload_expiration(self, key: str, created_ms: int, tags: Mapping[str, str]) -> ScheduledAction | None:
        """Return when a multipart upload is aborted, or None if no rule aborts it."""
        return _earliest_action(
            ScheduledAction(self._due_time_after_days(created_ms, rule.upload_days), rule.id, {})
            for rule in self._matching_rules(key, None, tags)
            if rule.upload_days
        )

    def _listing_conditions_for_rule(self, rule: _CompiledRule, passed_ms: int) -> Iterator[FilterCondition]:
        def before_ms(days: int) -> int:
            """Return the time before which a version must have been created to be `days` days old. This is the inverse
            of `_due_time_after_days`."""
            return max(-ALWAYS_MS, (passed_ms // self.day_ms - days) * self.day_ms)

        def size_threshold(storage_class: str = "") -> int:
            if storage_class and not self._is_large_enough_to_transition(rule, 0, storage_class):
                return TRANSITION_BYTES_MIN - 1
            return -1 if rule.above is None else rule.above

        condition = partial(
            FilterCondition, prefix=rule.prefix, tag=next(iter(rule.tags.items()), None), below=rule.below
        )
        if rule.days:
            yield condition("current", before_ms(rule.days), above=size_threshold())
        elif rule.date_ms is not None and rule.date_ms <= passed_ms:
            yield condition("current", ALWAYS_MS, above=size_threshold())
        if (rule.days or rule.markers) and not (rule.tags or rule.above or rule.below):
            yield condition("marker", before_ms(rule.days) if rule.days else ALWAYS_MS)
        if (old := rule.noncurrent) is not None:
            since_ms = before_ms(old.noncurrent_days) if old.noncurrent_days else ALWAYS_MS
            yield condition("noncurrent", since_ms, newer=old.newer_noncurrent_versions or 0, above=size_threshold())
        for move, date_ms in rule.moves:
            if move.days is not None or date_ms <= passed_ms:
                since_ms = ALWAYS_MS if move.days is None else before_ms(move.days)
                yield condition(
                    "current", since_ms, above=size_threshold(move.storage_class), storage_class=move.storage_class
                )
        for later in rule.noncurrent_moves:
            name, newer = later.storage_class, later.newer_noncurrent_versions or 0
            yield condition(
                "noncurrent",
                before_ms(later.noncurrent_days),
                newer=newer,
                above=size_threshold(name),
                storage_class=name,
            )

    def _schedule_noncurrent_action(
        self, rule: _CompiledRule, action: NoncurrentExpiration, since_ms: int
    ) -> ScheduledAction:
        due_ms = self._due_time_after_days(since_ms, action.noncurrent_days) if action.noncurrent_days else 0
        return ScheduledAction(due_ms, rule.id, rule.tags, action.newer_noncurrent_versions or 0)

    def _is_large_enough_to_transition(self, rule: _CompiledRule, size: int, storage_class: str) -> bool:
        has_condition = rule.above is not None or rule.below is not None
        return size >= TRANSITION_BYTES_MIN or has_condition or storage_class in self._take_small

    def _matching_rules(self, key: str, size: int | None, tags: Mapping[str, str]) -> Iterator[_CompiledRule]:
        for length in self._lengths:
            if length > len(key):
                return
            if by_tag := self._by_prefix.get(key[:length]):
                for tag in (None, *tags.items()):
                    yield from (rule for rule in by_tag.get(tag, ()) if rule.matches(size, tags))

    def _due_time_after_days(self, since_ms: int, days: int) -> int:
        return (since_ms // self.day_ms + days + 1) * self.day_ms


def coldest_due_transition(
    moves: Iterable[ScheduledAction], storage_class: str, passed_ms: int
) -> ScheduledAction | None:
    """Return the transition to the coldest class that is due at `passed_ms` for a version in `storage_class`, or
    None."""
    due = (
        one for one in moves if one.due_ms <= passed_ms and is_colder_storage_class(one.storage_class, storage_class)
    )
    return max(due, key=lambda one: COLDNESS[one.storage_class], default=None)


def _earliest_action(actions: Iterable[ScheduledAction]) -> ScheduledAction | None:
    return min(actions, key=lambda scheduled: scheduled.due_ms, default=None)


def _outermost_prefixes(prefixes: Iterable[str]) -> list[str]:
    found: list[str] = []
    for prefix in sorted(prefixes):  # code points sort in the same order as their UTF-8 bytes
        if not found or not prefix.startswith(found[-1]):
            found.append(prefix)
    return found
