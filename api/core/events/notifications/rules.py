"""The notification rules of a bucket: their validation, the changes that they select, and their storage. Does no I/O.

A bucket has one subscription for each target that its rules refer to. The subscription is named after the target, and
stores the rules for that target. So a single command changes both the rules and the cursors.

S3 refuses overlapping rules, and relies on SNS to reach several receivers. In Trilith, only the rules for the same
target must not overlap. A target receives at most one event for each change.

A rule with a MinIO ARN behaves as in MinIO: its filters may have wildcards and are not URL-encoded, it may overlap with
other rules, and it may list events that are never sent.

Source: S3 User Guide, 'Configuring event notifications using object key name filtering'.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import combinations, product
from typing import Literal
from urllib.parse import unquote_plus

import msgspec

from api.core.access.policies.patterns import Glob, Wildcard
from api.core.events.records import EVENTS, MINIO_EVENTS, change_kinds_of_event_types, event_type_matches
from cluster.errors import Refused
from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.feed import Change, ChangeKind, Subscriber
from metaraft.protocol.targets import MessageFormat, Target

RULES_MAX, MINIO_RULES_MAX = 100, 1000
"""The maximum number of notification rules per bucket: as in S3, and if all rules have MinIO's ARNs."""

ID_CHARACTERS_MAX = 255

_UNSENT_S3_EVENTS = (
    "s3:ReducedRedundancyLostObject",
    "s3:IntelligentTiering",
    "s3:ObjectAnnotation:Put",
    "s3:ObjectAnnotation:Delete",
)
"""S3 event types that never occur in Trilith. A rule may still list them."""

_READ_EVENTS_HINT = "; reads cause no events, so leave them out, as in `mc event add --event put,delete`"

_S3_EVENT_TYPES = (*(f"s3:{name}" for name in EVENTS.values()), *_UNSENT_S3_EVENTS)

_UNSENT_MINIO_EVENTS = tuple(
    f"s3:{group}:{name}"
    for group, names in {
        "ObjectAccessed": "Get GetRetention GetLegalHold Head Attributes",
        "ObjectCreated": "PutLegalHold",
        "ObjectRemoved": "DeleteAllVersions NoOP",
        "ObjectTransition": "Failed",
        "LifecycleDelMarkerExpiration": "Delete",
        "Replication": "OperationFailedReplication OperationCompletedReplication OperationMissedThreshold "
        "OperationReplicatedAfterThreshold OperationNotTracked",
        "Scanner": "ManyVersions LargeVersions BigPrefix",
        "BucketCreated": "*",
        "BucketRemoved": "*",
    }.items()
    for name in names.split()
)
"""MinIO event types that Trilith never sends. `mc event add` and `mc watch` request the read events by default."""

_DUPLICATE_RULE_MESSAGE = (
    "An object key name filtering rule defined with overlapping prefixes, overlapping suffixes, or overlapping "
    "combinations of prefixes and suffixes for the same event types."
)
"""MinIO's error message for a duplicate rule. `mc event add --ignore-existing` matches this exact text."""

type Service = Literal["Queue", "Topic", "CloudFunction"]


class Rule(msgspec.Struct, frozen=True, array_like=True):
    """A notification rule, which sends the `events` of the matching keys to a target.

    `arn`, `service` and the names in `filters` are stored exactly as the client sent them, so that the client reads
    back what it wrote. `position` is the rule's index among all rules of the bucket.
    """

    id: str
    target: str
    arn: str
    events: tuple[str, ...]
    filters: tuple[tuple[str, str], ...] = ()
    service: Service = "Queue"
    position: int = 0

    @property
    def prefix(self) -> str:
        return self._filter_value("prefix")

    @property
    def suffix(self) -> str:
        return self._filter_value("suffix")

    @property
    def is_for_minio(self) -> bool:
        return self.arn.startswith("arn:minio:")

    def _filter_value(self, wanted: str) -> str:
        return next((value for name, value in self.filters if name.lower() == wanted), "")


_decode = msgspec.msgpack.Decoder(tuple[Rule, ...]).decode


class RuleMatcher:
    """Matches changes against the precompiled notification rules of one subscription.

    A rule's prefix or suffix filter matches a key literally, and also as S3 (form-encoded) or MinIO (with wildcards)
    would interpret the filter. A rule that matches literally takes precedence.
    """

    def __init__(self, config: bytes, format_: MessageFormat) -> None:
        self._rules = [
            (rule.id, _selected_change_kinds(rule, format_), _key_filter(rule, as_written=as_written))
            for as_written in (True, False)
            for rule in _decode(config)
        ]

    def matching_rule_id(self, change: Change) -> str | None:
        """Return the id of the first rule that matches a change, or None."""
        for rule_id, kinds, matches in () if change.origin.quiet else self._rules:
            if change.kind in kinds and matches(change.key):
                return rule_id
        return None


def wildcard_filter(prefix: str, suffix: str) -> Callable[[str], bool]:
    """Return a predicate that matches keys against MinIO's prefix and suffix filters, in which `*` matches any text."""
    start, end = (Glob(Wildcard.MANY if one == "*" else one for one in text) for text in (f"{prefix}*", f"*{suffix}"))
    return lambda key: start.matches(key) and end.matches(key)


def decode_rules(stored: Mapping[str, bytes]) -> list[Rule]:
    """Decode the rules stored in a bucket's subscriptions, and return them in their original order."""
    return sorted((rule for config in stored.values() for rule in _decode(config)), key=lambda rule: rule.position)


def build_subscribers(rules: Sequence[Rule], targets: Mapping[str, Target]) -> tuple[Subscriber, ...]:
    """Group notification rules by target, and return one subscriber of the change feed for each target, with its
    encoded rules."""
    by_target: dict[str, list[Rule]] = {}
    for position, rule in enumerate(rules):
        by_target.setdefault(rule.target, []).append(msgspec.structs.replace(rule, position=position))
    return tuple(Subscriber(name, msgspec.msgpack.encode(own), targets[name].blocks) for name, own in by_target.items())


def check_rules(rules: Sequence[Rule]) -> None:
    """Check that each rule is valid, and that the rules do not conflict with each other.

    Raises Refused (InvalidArgument), with S3's message where S3 has one.
    """
    if len(rules) > (most := MINIO_RULES_MAX if all(rule.is_for_minio for rule in rules) else RULES_MAX):
        raise invalid_rule_error(f"A bucket can have at most {most} notification configurations", "Id", rules[most].id)
    ids, by_effect = set[str](), dict[object, Rule]()
    for rule in rules:
        _check_rule(rule)
        if rule.id in ids:
            raise invalid_rule_error("Same ID used for multiple configurations. IDs must be unique.", "Id", rule.id)
        ids.add(rule.id)
        same = by_effect.setdefault((rule.target, frozenset(rule.events), rule.prefix, rule.suffix), rule)
        if same is not rule and (same.is_for_minio or rule.is_for_minio):
            raise invalid_rule_error(_DUPLICATE_RULE_MESSAGE, "Id", f"{same.id}, {rule.id}")
    for first, second in combinations((rule for rule in rules if not rule.is_for_minio), 2):
        if first.target == second.target and _rules_overlap(first, second):
            message = (
                "Configurations overlap. Configurations on the same bucket cannot share a common event type."
                if not first.filters and not second.filters
                else "Configuration is ambiguously defined. Cannot have overlapping suffixes in two rules if the "
                "prefixes are overlapping for the same event type."
            )
            raise invalid_rule_error(message, "Id", f"{first.id}, {second.id}")


def is_supported_event(event: str) -> bool:
    """Return whether a notification rule may list this event type."""
    return event != "s3:*" and (
        any(event_type_matches(event, name) for name in _S3_EVENT_TYPES)
        or bool(change_kinds_of_event_types([event], MINIO_EVENTS))
    )


def is_known_event(event: str) -> bool:
    """Return whether this event type exists in S3 or MinIO, even if Trilith never sends it."""
    return is_supported_event(event) or (
        event != "s3:*" and any(event_type_matches(event, name) for name in _UNSENT_MINIO_EVENTS)
    )


def invalid_rule_error(message: str, name: str, value: str) -> Refused:
    """Return the error for an invalid element `name` in a notification configuration."""
    return Refused("InvalidArgument", message, detail={"ArgumentName": name, "ArgumentValue": value[:600]})


def _check_rule(rule: Rule) -> None:
    if not 0 < len(rule.id) <= ID_CHARACTERS_MAX:
        raise invalid_rule_error(
            f"The ID of a notification configuration must have 1 to {ID_CHARACTERS_MAX} characters", "Id", rule.id
        )
    if not 0 < len(rule.events) <= 2 * len(_S3_EVENT_TYPES):
        raise invalid_rule_error(
            f"A notification configuration must have 1 to {2 * len(_S3_EVENT_TYPES)} events", "Id", rule.id
        )
    is_allowed = (
        is_known_event if rule.is_for_minio and any(map(is_supported_event, rule.events)) else is_supported_event
    )
    for event in rule.events:
        if not is_allowed(event):
            reads = _READ_EVENTS_HINT if event.startswith("s3:ObjectAccessed") else ""
            raise invalid_rule_error(
                f"The event is not supported for notifications: {event[:80]}{reads}", "Event", event
            )
    names = [name.lower() for name, _ in rule.filters]
    for name, value in rule.filters:
        if name.lower() not in ("prefix", "suffix"):
            raise invalid_rule_error("filter rule name must be either prefix or suffix", "FilterRule.Name", name)
        if names.count(name.lower()) > 1:
            raise invalid_rule_error(
                f"Cannot specify more than one {name.lower()} rule in a filter.", "FilterRule.Name", name
            )
        if len(value.encode()) > KEY_BYTES_MAX:
            message = f"Size of filter rule value cannot exceed {KEY_BYTES_MAX} bytes in UTF-8 representation"
            raise invalid_rule_error(message, "FilterRule.Value", value)


def _selected_change_kinds(rule: Rule, format_: MessageFormat) -> frozenset[ChangeKind]:
    """Return the kinds of changes that a rule's event types select.

    A type that exists in both S3 and MinIO, such as `s3:ObjectCreated:*`, has MinIO's meaning only if the target uses
    MinIO's format.
    """
    of_minio = [event for event in rule.events if format_ == "minio" or not change_kinds_of_event_types([event])]
    return change_kinds_of_event_types(rule.events) | change_kinds_of_event_types(of_minio, MINIO_EVENTS)


def _key_filter(rule: Rule, *, as_written: bool) -> Callable[[str], bool]:
    if rule.is_for_minio and not as_written:
        return wildcard_filter(rule.prefix, rule.suffix)
    prefixes, suffixes = ((text, text if as_written else unquote_plus(text)) for text in (rule.prefix, rule.suffix))
    return lambda key: key.startswith(prefixes) and key.endswith(suffixes)


def _rules_overlap(first: Rule, second: Rule) -> bool:
    return (
        (first.prefix.startswith(second.prefix) or second.prefix.startswith(first.prefix))
        and (first.suffix.endswith(second.suffix) or second.suffix.endswith(first.suffix))
        and any(
            event_type_matches(one, other) or event_type_matches(other, one)
            for one, other in product({*first.events}, {*second.events})
        )
    )
