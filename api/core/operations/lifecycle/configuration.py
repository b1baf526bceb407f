"""The lifecycle configuration of a bucket, and its validation as in S3. Does no I/O.

The structs have the shape and the names of S3's API. They preserve the form in which a filter was written, because
tools such as Terraform compare what they read with what they set. The structs are stored unchanged, and are also the
JSON of the REST API. Source: S3, 'Lifecycle configuration elements', and the API reference of
PutBucketLifecycleConfiguration.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from typing import Literal

import msgspec
from blake3 import blake3
from msgspec.structs import astuple, replace

from api.core.operations.lifecycle.minio_rules import to_s3_rule
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from cluster.errors import Refused
from cluster.limits import KEY_BYTES_MAX, MIB
from metaraft.protocol.commands.lifecycle import COLDNESS
from metaraft.protocol.level_limits import RAISED_LIMITS

RULES_MAX = 1000
ID_CHARACTERS_MAX = 255

DOCUMENT_BYTES_MAX = 4 * MIB
"""The maximum size of a configuration's XML or JSON. It allows for indentation, with every rule as large as can be
stored."""

_TRANSITION_CLASSES = [name for name, coldness in COLDNESS.items() if coldness]
_DAYS_MAX = 2**31 - 1
_SIZE_MAX = 1000 * 2**40
_DAY_MS = 86_400_000
_DATE_MS_MAX = 253_402_214_400_000  # the last day of 9999


class _Element(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, rename="pascal"):
    """The base class of the elements of a lifecycle configuration. A field is None if the client omitted it."""


class Tag(_Element, frozen=True):
    key: str
    value: str = ""


class And(_Element, frozen=True):
    """The conditions of a lifecycle rule's filter that an object must all meet."""

    prefix: str | None = None
    tags: tuple[Tag, ...] = ()
    object_size_greater_than: int | None = None
    object_size_less_than: int | None = None


class Filter(_Element, frozen=True):
    """The filter of a rule. At most one of its fields may be set."""

    prefix: str | None = None
    tag: Tag | None = None
    object_size_greater_than: int | None = None
    object_size_less_than: int | None = None
    and_: And | None = msgspec.field(default=None, name="And")


class Expiration(_Element, frozen=True):
    date: str | None = None
    days: int | None = None
    expired_object_delete_marker: bool | None = None


class NoncurrentExpiration(_Element, frozen=True):
    noncurrent_days: int | None = None
    newer_noncurrent_versions: int | None = None


class Transition(_Element, frozen=True, kw_only=True):
    date: str | None = None
    days: int | None = None
    storage_class: str


class NoncurrentTransition(_Element, frozen=True, kw_only=True):
    noncurrent_days: int
    newer_noncurrent_versions: int | None = None
    storage_class: str


class AbortUploads(_Element, frozen=True):
    days_after_initiation: int


class Rule(_Element, frozen=True, kw_only=True):
    """One lifecycle rule. `prefix` is the legacy form of `filter`."""

    id: str = msgspec.field(default="", name="ID")
    prefix: str | None = None
    filter: Filter | None = None
    status: Literal["Enabled", "Disabled"]
    expiration: Expiration | None = None
    transitions: tuple[Transition, ...] = ()
    noncurrent_version_expiration: NoncurrentExpiration | None = None
    noncurrent_version_transitions: tuple[NoncurrentTransition, ...] = ()
    abort_incomplete_multipart_upload: AbortUploads | None = None

    @property
    def scope(self) -> And:
        """The filter conditions of the lifecycle rule, whether they were written as a `Prefix` or as a `Filter`."""
        one = self.filter or Filter(self.prefix)
        tags = () if one.tag is None else (one.tag,)
        return one.and_ or And(one.prefix, tags, one.object_size_greater_than, one.object_size_less_than)

    @property
    def transition_classes(self) -> list[str]:
        """The storage classes that the rule transitions versions to."""
        current = [one.storage_class for one in self.transitions]
        return current + [one.storage_class for one in self.noncurrent_version_transitions]


class Configuration(_Element, frozen=True):
    """The lifecycle rules of a bucket. `transition_default_minimum_object_size` controls whether small objects move to
    GLACIER and DEEP_ARCHIVE."""

    rules: tuple[Rule, ...]
    transition_default_minimum_object_size: Literal["all_storage_classes_128K", "varies_by_storage_class"] = (
        "all_storage_classes_128K"
    )


def parse(document: dict[str, object]) -> Configuration:
    """Validate a decoded JSON or XML document, and return it as a configuration in which every rule has an id.

    Numbers and booleans may be given as strings. Raises Refused (MalformedXML, InvalidArgument, InvalidRequest,
    NotImplemented).
    """
    if isinstance(rules := document.get("Rules"), list):
        document = document | {"Rules": [to_s3_rule(rule) if isinstance(rule, dict) else rule for rule in rules]}
    try:
        given = msgspec.convert(document, Configuration, strict=False)
        msgspec.msgpack.encode(given)
    except (msgspec.ValidationError, UnicodeError, OverflowError) as error:
        raise Refused("MalformedXML", f"The lifecycle configuration is not valid: {str(error)[:300]}") from None
    if not 0 < len(given.rules) <= RULES_MAX:
        raise Refused(
            "MalformedXML", f"A lifecycle configuration must have 1 to {RULES_MAX} rules, not {len(given.rules)}"
        )
    checked = tuple(_RuleValidator(number, rule).run() for number, rule in enumerate(given.rules, 1))
    [(name, count)] = Counter(rule.id for rule in checked).most_common(1)
    if count > 1:
        raise Refused("InvalidArgument", f"Rule ID must be unique. Found same ID for more than one rule: {name!r}")
    return replace(given, rules=checked)


def refuse_rules_of_minio(configuration: Configuration) -> None:
    """Check that no rule removes delete markers or uploads by tag or size, which MinIO accepts and S3 does not. Raises
    Refused (InvalidRequest) otherwise."""
    for number, rule in enumerate(configuration.rules, 1):
        _RuleValidator(number, rule).check_clean_up_has_only_prefix()


class _RuleValidator:
    """Validates one lifecycle rule, with the same error codes as S3."""

    def __init__(self, number: int, rule: Rule) -> None:
        self._number = number
        self._rule = rule

    def run(self) -> Rule:
        """Validate the rule, and return it with an id and with its dates in S3's format."""
        rule = self._rule
        if len(rule.id) > ID_CHARACTERS_MAX:
            raise self._rule_error(
                "InvalidArgument", f"ID length should not exceed allowed limit of {ID_CHARACTERS_MAX}"
            )
        self._check_filter()
        self._check_actions()
        if rule.expiration is not None:
            rule = replace(rule, expiration=self._validate_expiration(rule.expiration))
        rule = replace(rule, transitions=tuple(map(self._validate_transition, rule.transitions)))
        self._check_transitions(rule)
        self._check_noncurrent_transitions()
        generated = blake3(msgspec.msgpack.encode((self._number, rule))).hexdigest(8)
        return replace(rule, id=rule.id or generated)

    def check_clean_up_has_only_prefix(self) -> None:
        rule, scope = self._rule, self._rule.scope
        if rule.abort_incomplete_multipart_upload is not None:
            action = "AbortIncompleteMultipartUpload"
        elif rule.expiration is not None and rule.expiration.expired_object_delete_marker:
            action = "ExpiredObjectDeleteMarker"
        else:
            return
        if scope.tags or scope.object_size_greater_than or scope.object_size_less_than:
            what = "Tags" if scope.tags else "Object Size"
            raise self._rule_error("InvalidRequest", f"{action} cannot be specified with {what}")

    def _check_filter(self) -> None:
        rule, scope = self._rule, self._rule.scope
        if rule.prefix is not None and rule.filter is not None:
            raise self._rule_error(
                "MalformedXML", "The rule has both a Filter and a Prefix; put the prefix into the Filter"
            )
        if rule.filter is not None and sum(one is not None for one in astuple(rule.filter)) > 1:
            raise self._rule_error(
                "MalformedXML", "A Filter can have only one condition; combine several conditions with And"
            )
        if len((scope.prefix or "").encode()) > KEY_BYTES_MAX:
            raise self._rule_error("InvalidRequest", f"The maximum size of a prefix is {KEY_BYTES_MAX}")
        if len({tag.key for tag in scope.tags}) < len(scope.tags):
            raise self._rule_error("InvalidRequest", "Duplicate Tag Keys are not allowed")
        if any(not 0 < len(tag.key) <= 128 or len(tag.value) > 256 for tag in scope.tags):
            raise self._rule_error(
                "InvalidRequest", "A Tag's Key must have 1 to 128 characters, and its Value at most 256"
            )
        above, below = scope.object_size_greater_than, scope.object_size_less_than
        for name, size, least in (("ObjectSizeGreaterThan", above, 0), ("ObjectSizeLessThan", below, 1)):
            if size is not None and not least <= size <= _SIZE_MAX:
                raise self._rule_error("InvalidRequest", f"'{name}' should be between {least} and {_SIZE_MAX}")
        if above is not None and below is not None and above >= below:
            raise self._rule_error(
                "InvalidRequest", "'ObjectSizeLessThan' has to be greater than 'ObjectSizeGreaterThan'"
            )

    def _check_actions(self) -> None:
        rule = self._rule
        noncurrent, uploads = rule.noncurrent_version_expiration, rule.abort_incomplete_multipart_upload
        if (rule.expiration, noncurrent, uploads) == (None, None, None) and not rule.transition_classes:
            raise self._rule_error("InvalidRequest", "At least one action needs to be specified in a rule")
        if noncurrent == NoncurrentExpiration():
            raise self._rule_error("MalformedXML", "NoncurrentVersionExpiration needs NoncurrentDays")
        if noncurrent is not None:
            action = "NoncurrentVersionExpiration"
            self._check_positive_integer("NoncurrentDays", action, noncurrent.noncurrent_days)
            self._check_positive_integer(
                "NewerNoncurrentVersions", action, noncurrent.newer_noncurrent_versions, RAISED_LIMITS.newer_versions
            )
        if uploads is not None:
            self._check_positive_integer(
                "DaysAfterInitiation", "AbortIncompleteMultipartUpload", uploads.days_after_initiation
            )

    def _validate_expiration(self, expiration: Expiration) -> Expiration:
        date, days, markers = astuple(expiration)
        # Some tools always send ExpiredObjectDeleteMarker, and set it to false when Days or Date is given.
        if expiration == Expiration() or (date is not None) + (days is not None) + bool(markers) > 1:
            raise self._rule_error(
                "MalformedXML", "Expiration needs exactly one of Days, Date and ExpiredObjectDeleteMarker"
            )
        self._check_positive_integer("Days", "Expiration", days)
        return expiration if date is None else replace(expiration, date=self._normalize_date(date))

    def _validate_transition(self, transition: Transition) -> Transition:
        if (transition.date is None) == (transition.days is None):
            raise self._rule_error("MalformedXML", "Transition needs exactly one of Days and Date")
        return (
            transition if transition.date is None else replace(transition, date=self._normalize_date(transition.date))
        )

    def _check_transitions(self, rule: Rule) -> None:
        expiration = rule.expiration or Expiration()
        dates = [(one.storage_class, parse_iso_ms(one.date) or 0) for one in rule.transitions if one.date]
        days = [(one.storage_class, one.days) for one in rule.transitions if one.days is not None]
        if (dates or expiration.date) and (days or expiration.days):
            raise self._rule_error(
                "InvalidRequest", "Found mixed 'Date' and 'Days' in Expiration and Transition actions"
            )
        self._check_transition_days("Days", "Transition", days)
        self._check_transition_order("Days", "Transition", days, expiration.days)
        self._check_transition_order(
            "Date", "Transition", dates, parse_iso_ms(expiration.date) if expiration.date else None
        )

    def _check_noncurrent_transitions(self) -> None:
        action, transitions = "NoncurrentVersionTransition", self._rule.noncurrent_version_transitions
        expiration = self._rule.noncurrent_version_expiration or NoncurrentExpiration()
        for one in transitions:
            self._check_positive_integer(
                "NewerNoncurrentVersions", action, one.newer_noncurrent_versions, RAISED_LIMITS.newer_versions
            )
        days = [(one.storage_class, one.noncurrent_days) for one in transitions]
        self._check_transition_days("NoncurrentDays", action, days)
        self._check_transition_order("NoncurrentDays", action, days, expiration.noncurrent_days)

    def _check_transition_days(self, name: str, action: str, moves: Sequence[tuple[str, int]]) -> None:
        if wrong := [days for _, days in moves if not 0 <= days <= _DAYS_MAX]:
            message = f"'{name}' for {action} action must be an integer from 0 to {_DAYS_MAX}, not {wrong[0]}"
            raise self._rule_error("InvalidArgument", message)

    def _check_transition_order(
        self, name: str, action: str, moves: Sequence[tuple[str, int]], end: int | None
    ) -> None:
        """Check that transitions to colder storage classes come later, and that the expiration time `end` comes last.

        `moves` has the storage class and the time of each transition.
        """
        if wrong := [to for to, _ in moves if to not in _TRANSITION_CLASSES]:
            raise self._rule_error(
                "MalformedXML", f"'StorageClass' must be one of {', '.join(_TRANSITION_CLASSES)}, not {wrong[0][:40]!r}"
            )
        for (warm, first), (cold, second) in pairwise(sorted(moves, key=lambda move: COLDNESS[move[0]])):
            if warm == cold:
                raise self._rule_error("InvalidRequest", f"'StorageClass' must be different for '{action}' actions")
            if second <= first:
                message = f"'{name}' in the '{action}' action for '{cold}' must be greater than '{name}' for '{warm}'"
                raise self._rule_error("InvalidArgument", message)
        if end is not None and any(end <= time for _, time in moves):
            message = f"'{name}' of the expiration must be greater than '{name}' in the '{action}' action"
            raise self._rule_error("InvalidArgument", message)

    def _normalize_date(self, date: str) -> str:
        date_ms = parse_iso_ms(date)
        if date_ms is None:
            raise self._rule_error("MalformedXML", f"'Date' must be like 2030-01-31T00:00:00Z, not {date[:40]!r}")
        if date_ms % _DAY_MS or not 0 <= date_ms <= _DATE_MS_MAX:
            raise self._rule_error(
                "InvalidArgument", f"'Date' must be at midnight GMT and not before 1970, but is {date[:40]!r}"
            )
        return iso_time(date_ms)

    def _check_positive_integer(self, name: str, action: str, count: int | None, most: int = _DAYS_MAX) -> None:
        if count is not None and not 0 < count <= most:
            message = f"'{name}' for {action} action must be a positive integer of at most {most}, not {count}"
            raise self._rule_error("InvalidArgument", message)

    def _rule_error(self, code: str, message: str) -> Refused:
        name = f" ({self._rule.id[:80]!r})" if self._rule.id else ""
        return Refused(code, f"Rule {self._number}{name}: {message}")
