"""The replication configuration of a bucket, its validation as in S3, and its translation into routes. Does no I/O.

The structs have the shape and the names of S3's API. They preserve the form in which a rule was written, because tools
such as Terraform compare what they read with what they set. The structs are stored unchanged, and are also the JSON of
the REST API. Source: S3, 'Replication configuration file elements', and the API reference of PutBucketReplication.

If several rules for one target match a version, the rule with the highest priority applies. The SSE-KMS objects that a
rule excludes with `SseKmsEncryptedObjects` do not count as failed.
"""

from collections import Counter
from itertools import pairwise
from typing import Literal

import msgspec
from blake3 import blake3
from msgspec.structs import astuple, replace

from cluster.errors import UNDECODABLE, Corrupt, Refused
from cluster.limits import KEY_BYTES_MAX, MIB
from metaraft.protocol.replication import ReplicationRoute, ReplicationRuleSet

RULES_MAX = 1000
ID_CHARACTERS_MAX = 255

DOCUMENT_BYTES_MAX = 2 * MIB
"""The maximum size of a configuration's XML or JSON, the same as in S3."""

ARN_PREFIX = "arn:aws:s3:::"

_NAME_CHARACTERS_MAX = 2048
"""The maximum combined length of a rule's storage class and KMS key id, which are sent as HTTP headers."""

type Status = Literal["Enabled", "Disabled"]


class _Element(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, rename="pascal"):
    """The base class of the elements of a replication configuration. A field is None if the client omitted it."""


class Switch(_Element, frozen=True):
    status: Status


class Tag(_Element, frozen=True):
    key: str
    value: str = ""


class And(_Element, frozen=True):
    """The conditions of a replication rule's filter that an object must all meet."""

    prefix: str | None = None
    tags: tuple[Tag, ...] = ()


class Filter(_Element, frozen=True):
    """The filter of a rule. At most one of its fields may be set."""

    prefix: str | None = None
    tag: Tag | None = None
    and_: And | None = msgspec.field(default=None, name="And")


class Criteria(_Element, frozen=True):
    sse_kms_encrypted_objects: Switch | None = None
    replica_modifications: Switch | None = None


class Minutes(_Element, frozen=True):
    minutes: int | None = None


class Metrics(_Element, frozen=True):
    status: Status
    event_threshold: Minutes | None = None


class ReplicationTime(_Element, frozen=True):
    status: Status
    time: Minutes | None = None


class Translation(_Element, frozen=True):
    owner: Literal["Destination"]


class Encryption(_Element, frozen=True):
    key: str = msgspec.field(default="", name="ReplicaKmsKeyID")


class Destination(_Element, frozen=True):
    """The destination of a replication rule. `bucket` is the ARN of a target.

    `account`, `access_control_translation` and `metrics` have no effect, and are only stored so that clients can read
    them back. A replica always belongs to the target's account, and replication always has metrics.
    """

    bucket: str
    account: str | None = None
    storage_class: str | None = None
    access_control_translation: Translation | None = None
    encryption_configuration: Encryption | None = None
    replication_time: ReplicationTime | None = None
    metrics: Metrics | None = None


class Rule(_Element, frozen=True, kw_only=True):
    """One replication rule. It has a `filter` in version 2 of S3's schema, and a `prefix` in version 1.
    `delete_replication` is an extension of MinIO."""

    id: str = msgspec.field(default="", name="ID")
    priority: int | None = None
    prefix: str | None = None
    filter: Filter | None = None
    status: Status
    source_selection_criteria: Criteria | None = None
    existing_object_replication: Switch | None = None
    destination: Destination
    delete_marker_replication: Switch | None = None
    delete_replication: Switch | None = None

    @property
    def target(self) -> str:
        return self.destination.bucket.removeprefix(ARN_PREFIX)

    @property
    def scope(self) -> And:
        """The filter conditions of the replication rule, whether they were written as a `Prefix` or as a `Filter`."""
        one = self.filter or Filter(self.prefix)
        return one.and_ or And(one.prefix, () if one.tag is None else (one.tag,))

    @property
    def enables_kms_objects(self) -> bool:
        """Whether the rule explicitly enables the replication of SSE-KMS objects."""
        return _is_enabled((self.source_selection_criteria or Criteria()).sse_kms_encrypted_objects)

    @property
    def route(self) -> ReplicationRoute:
        destination, criteria = self.destination, self.source_selection_criteria or Criteria()
        return ReplicationRoute(
            self.target,
            self.scope.prefix or "",
            {tag.key: tag.value for tag in self.scope.tags},
            markers=self.filter is None or _is_enabled(self.delete_marker_replication),
            existing=_is_enabled(self.existing_object_replication),
            kms=criteria.sse_kms_encrypted_objects != Switch("Disabled"),
            storage_class=destination.storage_class or "",
            kms_key=(destination.encryption_configuration or Encryption()).key,
        )


class Configuration(_Element, frozen=True, kw_only=True):
    """The replication rules of a bucket. `role` is only stored so that clients can read it back, because each target
    has its own credentials."""

    role: str | None = None
    rules: tuple[Rule, ...]


def parse(document: dict[str, object]) -> Configuration:
    """Validate a decoded JSON or XML document, and return it as a configuration in which every rule has an id.

    Numbers may be given as strings. Raises Refused (MalformedXML, InvalidArgument, InvalidRequest, NotImplemented).
    """
    try:
        given = msgspec.convert(document, Configuration, strict=False)
        msgspec.msgpack.encode(given)
    except (msgspec.ValidationError, UnicodeError, OverflowError) as error:
        raise Refused("MalformedXML", f"The replication configuration is not valid: {str(error)[:300]}") from None
    if not 0 < len(given.rules) <= RULES_MAX:
        raise Refused(
            "MalformedXML", f"A replication configuration must have 1 to {RULES_MAX} rules, not {len(given.rules)}"
        )
    rules = []
    for number, rule in enumerate(given.rules, 1):
        if (fault := _filter_validation_error(rule) or _options_validation_error(rule)) is not None:
            name = f"Rule {number} ({rule.id[:80]!r})" if rule.id else f"Rule {number}"
            raise Refused(fault[0], f"{name}: {fault[1]}")
        rules.append(replace(rule, id=rule.id or blake3(msgspec.msgpack.encode((number, rule))).hexdigest(8)))
    _check_rules_consistent(rules)
    return replace(given, role=given.role or "", rules=tuple(rules))


def encode(configuration: Configuration) -> ReplicationRuleSet:
    """Encode a replication configuration for storage, together with its targets and the routing entries
    (`ReplicationRoute`) of its enabled rules."""
    rules = sorted(configuration.rules, key=lambda rule: -(rule.priority or 0))
    targets = tuple(sorted({rule.target for rule in rules}))
    routes = tuple(rule.route for rule in rules if rule.status == "Enabled")
    return ReplicationRuleSet(msgspec.msgpack.encode(configuration), targets, routes)


def decode(rules: ReplicationRuleSet) -> Configuration:
    """Decode the configuration from the stored rules. Raises Corrupt (UnreadableSetting) if decoding fails."""
    try:
        return msgspec.msgpack.decode(rules.document, type=Configuration)
    except UNDECODABLE as error:
        raise Corrupt("UnreadableSetting", "the replication rules of the bucket are unreadable") from error


def default_replication_rule_id(target: str, prefix: str) -> str:
    """Return the id that the `trilith` command gives to a rule for this target and prefix."""
    return f"{target}/{prefix}"[:ID_CHARACTERS_MAX] if prefix else target


def make_feature_switch(is_on: bool) -> Switch:
    return Switch("Enabled" if is_on else "Disabled")


def _is_enabled(switch: Switch | ReplicationTime | None) -> bool:
    return switch is not None and switch.status == "Enabled"


def _filter_validation_error(rule: Rule) -> tuple[str, str] | None:
    """Validate the filter of a rule. Return the error code and message, or None if the filter is valid."""
    scope = rule.scope
    if (rule.prefix is None) == (rule.filter is None):
        return "MalformedXML", "The rule needs either a Filter, which may be empty, or a Prefix"
    if rule.filter is None and (rule.priority or rule.delete_marker_replication):
        return "InvalidRequest", "Priority and DeleteMarkerReplication need a Filter instead of a Prefix"
    if rule.filter is not None and sum(one is not None for one in astuple(rule.filter)) > 1:
        return "MalformedXML", "A Filter can have only one condition; combine several conditions with And"
    if rule.filter is not None and rule.delete_marker_replication is None:
        return "InvalidRequest", "DeleteMarkerReplication must be specified in a rule with a Filter"
    if len((scope.prefix or "").encode()) > KEY_BYTES_MAX:
        return "InvalidRequest", f"The maximum size of a prefix is {KEY_BYTES_MAX}"
    if len({tag.key for tag in scope.tags}) < len(scope.tags):
        return "InvalidRequest", "Duplicate Tag Keys are not allowed"
    if any(not 0 < len(tag.key) <= 128 or len(tag.value) > 256 for tag in scope.tags):
        return "InvalidRequest", "A Tag's Key must have 1 to 128 characters, and its Value at most 256"
    if scope.tags and _is_enabled(rule.delete_marker_replication):
        return "InvalidRequest", "Delete marker replication is not supported if any Tag filter is specified"
    return None


def _options_validation_error(rule: Rule) -> tuple[str, str] | None:
    """Validate the id, priority, destination and options of a rule. Return the error code and message, or None if they
    are valid."""
    if len(rule.id) > ID_CHARACTERS_MAX:
        return "InvalidArgument", f"ID length should not exceed allowed limit of {ID_CHARACTERS_MAX}"
    if not 0 <= (rule.priority or 0) < 2**31:
        return "InvalidRequest", f"Priority must be between 0 and {2**31 - 1}"
    if not rule.destination.bucket.startswith(ARN_PREFIX) or not rule.target:
        return (
            "InvalidArgument",
            f"Invalid bucket ARN: the destination must be {ARN_PREFIX}NAME, where NAME is the name of a target",
        )
    names = rule.route.storage_class + rule.route.kms_key
    if not (names.isascii() and names.isprintable() and len(names) <= _NAME_CHARACTERS_MAX):
        return "InvalidArgument", "StorageClass and ReplicaKmsKeyID must be short names in ASCII"
    lacking = {
        "ReplicationTime (a guaranteed replication time)": rule.destination.replication_time,
        "ReplicaModifications": (rule.source_selection_criteria or Criteria()).replica_modifications,
        "DeleteReplication (repeating permanent deletions at the target)": rule.delete_replication,
    }
    return next(
        (("NotImplemented", f"{name} is not implemented") for name, one in lacking.items() if _is_enabled(one)), None
    )


def _check_rules_consistent(rules: list[Rule]) -> None:
    [(name, count)] = Counter(rule.id for rule in rules).most_common(1)
    if count > 1:
        raise Refused("InvalidArgument", f"Rule Id must be unique: {name!r}")
    if len({rule.filter is None for rule in rules}) > 1:
        raise Refused("MalformedXML", "Either all rules must have a Filter, or all must have a Prefix")
    if rules[0].filter is not None:
        [(priority, count)] = Counter(rule.priority or 0 for rule in rules).most_common(1)
        if count > 1:
            raise Refused("InvalidRequest", f"Found duplicate priority {priority}")
    elif len({rule.target for rule in rules}) > 1:
        raise Refused("InvalidRequest", "Rules with a Prefix must have the same destination; give them a Filter")
    else:
        for one, other in pairwise(sorted(rule.prefix or "" for rule in rules)):
            if other.startswith(one):
                raise Refused("InvalidRequest", f"Found overlapping prefixes {one[:80]!r} and {other[:80]!r}")
