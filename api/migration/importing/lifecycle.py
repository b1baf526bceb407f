"""Reduces another store's lifecycle rules to the parts that this cluster supports. Does no I/O.

Only actions or entire rules are omitted, never a condition. So the copied rules delete no more than the originals.
"""

from api.core.operations.lifecycle.configuration import (
    Configuration,
    Expiration,
    NoncurrentExpiration,
    Rule,
    refuse_rules_of_minio,
)
from api.protocols.s3.formats.lifecycle import ROOT, parse_configuration, write_configuration
from api.protocols.s3.protocol import xml
from cluster.errors import Refused
from metaraft.protocol.commands.lifecycle import is_colder_storage_class

_UNSUPPORTED_ACTIONS = {
    "DelMarkerExpiration": (
        "MinIO's action DelMarkerExpiration, which removes all versions behind a delete marker, is not supported"
    ),
    "ExpiredObjectAllVersions": (
        "MinIO's option ExpiredObjectAllVersions, which expires old versions together with the current version, "
        "is not supported"
    ),
}
_TRANSITIONS = ("Transition", "NoncurrentVersionTransition")
_ACTIONS = (*_TRANSITIONS, "Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload")


def filter_supported_rules(document: bytes, *, transitions: bool = True) -> tuple[bytes, list[str]]:
    """Return the supported part of a lifecycle configuration, and a report line for each omitted part. The returned
    document is empty if no rule is left."""
    try:
        nodes = xml.parse(document, ROOT).all("Rule")
    except Refused as error:
        return b"", [f"lifecycle rules: {error.message}"]
    rules: list[Rule] = []
    lines: list[str] = []
    for number, node in enumerate(nodes, 1):
        name = node.value("ID") or f"imported-{number}"
        left_out = _strip_transitions(node, keep=transitions)
        left_out += [why for part in (node, *node.all("Expiration")) for why in _strip_minio_actions(part)]
        node.children = [child for child in node.children if child.name != "ID" and not _is_empty_action(child)]
        node.children.append(xml.Node("ID", name))
        left_out += _strip_rejected_actions(node)
        if any(node.find(action) for action in _ACTIONS):
            rules += _parse_rule(node)
        lines += (f"lifecycle rule {name!r}: {why}" for why in left_out)
    return write_configuration(Configuration(tuple(rules))) if rules else b"", lines


def without_additional_expiry(document: bytes, other: bytes) -> tuple[bytes, list[str]]:
    """Remove the rules of a valid configuration that can delete a version which `other` would still keep.

    Returns the remaining configuration, which is empty if no rule is left, and the ids of the removed rules.
    """
    rules, others = (parse_configuration(xml.parse(one, ROOT)).rules if one else () for one in (document, other))
    removed = [rule.id for rule in rules if _can_delete_more(rule, others)]
    rest = tuple(rule for rule in rules if rule.id not in removed)
    return write_configuration(Configuration(rest)) if rest else b"", removed


def _can_delete_more(rule: Rule, others: tuple[Rule, ...]) -> bool:
    if rule.status != "Enabled":
        return False
    wider = [one for one in others if one.status == "Enabled" and _selects_all_objects_of(one, rule)]
    current, noncurrent = rule.expiration or Expiration(), rule.noncurrent_version_expiration
    if (current.days or current.date) and not any(_expires_as_early(one.expiration, current) for one in wider):
        return True
    return noncurrent is not None and not any(
        _expires_noncurrent_as_early(one.noncurrent_version_expiration, noncurrent) for one in wider
    )


def _selects_all_objects_of(wide: Rule, narrow: Rule) -> bool:
    outer, inner = wide.scope, narrow.scope
    return (
        (inner.prefix or "").startswith(outer.prefix or "")
        and set(outer.tags) <= set(inner.tags)
        and outer.object_size_greater_than in (None, inner.object_size_greater_than)
        and outer.object_size_less_than in (None, inner.object_size_less_than)
    )


def _expires_as_early(one: Expiration | None, other: Expiration) -> bool:
    if one is None:
        return False
    return bool(
        (one.days and other.days and one.days <= other.days) or (one.date and other.date and one.date <= other.date)
    )


def _expires_noncurrent_as_early(one: NoncurrentExpiration | None, other: NoncurrentExpiration) -> bool:
    return (
        one is not None
        and (one.noncurrent_days or 0) <= (other.noncurrent_days or 0)
        and (one.newer_noncurrent_versions or 0) <= (other.newer_noncurrent_versions or 0)
    )


def _parse_rule(rule: xml.Node) -> tuple[Rule, ...]:
    configuration = parse_configuration(xml.Node(ROOT, children=[rule]))
    refuse_rules_of_minio(configuration)
    return configuration.rules


def _strip_rejected_actions(rule: xml.Node) -> list[str]:
    """Remove each action that this cluster rejects in combination with the rule's conditions and earlier actions.
    Return a report line for each removed action."""
    actions, lines = [child for child in rule.children if child.name in _ACTIONS], []
    rule.children = [child for child in rule.children if child.name not in _ACTIONS]
    for action in sorted(actions, key=lambda one: one.name in _TRANSITIONS):
        rule.children.append(action)
        try:
            _parse_rule(rule)
        except Refused as error:
            rule.children.pop()
            lines.append(f"its {action.name}: {error.message.partition(': ')[2]}")
    return lines


def _strip_minio_actions(node: xml.Node) -> list[str]:
    """Remove the MinIO-specific actions from an element, and return descriptions of those that had an effect."""
    found = [child for child in node.children if child.name in _UNSUPPORTED_ACTIONS]
    node.children = [child for child in node.children if child.name not in _UNSUPPORTED_ACTIONS]
    return [
        *{_UNSUPPORTED_ACTIONS[child.name]: None for child in found if child.children or child.text.strip() == "true"}
    ]


def _strip_transitions(rule: xml.Node, *, keep: bool) -> list[str]:
    """Remove a rule's transitions, and return a report line for each. With `keep`, remove only the transitions to a
    tier that is not an S3 storage class."""
    lines = []
    for node in (node for name in _TRANSITIONS for node in rule.all(name) if node.children):
        to = node.value("StorageClass") or ""
        if not (keep and is_colder_storage_class(to, "STANDARD")):
            node.children = []
            lines.append(f"its transition to {to!r} is left out, because this cluster has no such storage class")
    return lines


def _is_empty_action(node: xml.Node) -> bool:
    return node.name in _ACTIONS and not node.children
