"""The part of another store's lifecycle rules that this cluster can have. Pure.

Only actions are left out, or whole rules, and never a condition. So the copy deletes no more than the original.
"""

from api.core.operations.lifecycle.configuration import Configuration, Rule
from api.protocols.s3.formats.lifecycle import ROOT, parse_configuration, write_configuration
from api.protocols.s3.protocol import xml
from cluster.errors import Refused
from metaraft.protocol.commands.lifecycle import is_colder

_LEFT_OUT = {
    "DelMarkerExpiration": "MinIO's removal of all versions behind a delete marker (DelMarkerExpiration)",
    "ExpiredObjectAllVersions": "MinIO's expiry of old versions with the current one (ExpiredObjectAllVersions)",
}
_TRANSITIONS = ("Transition", "NoncurrentVersionTransition")
_ACTIONS = (*_TRANSITIONS, "Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload")


def copyable(document: bytes, *, transitions: bool = True) -> tuple[bytes, list[str]]:
    """The document to set, which is empty if no rule is left, and a line for each thing that it lacks."""
    try:
        nodes = xml.parse(document, ROOT).all("Rule")
    except Refused as error:
        return b"", [f"lifecycle rules: {error.message}"]
    rules: list[Rule] = []
    lines: list[str] = []
    for number, node in enumerate(nodes, 1):
        name = node.value("ID") or f"imported-{number}"
        left_out = _strip_transitions(node, keep=transitions)
        left_out += [why for part in (node, *node.all("Expiration")) for why in _strip(part)]
        node.children = [child for child in node.children if child.name != "ID" and not _is_empty_action(child)]
        node.children.append(xml.Node("ID", name))
        left_out += _strip_refused(node)
        if any(node.find(action) for action in _ACTIONS):
            rules += _parsed(node)
        lines += (f"lifecycle rule {name!r}: {why}" for why in left_out)
    return write_configuration(Configuration(tuple(rules))) if rules else b"", lines


def _parsed(rule: xml.Node) -> tuple[Rule, ...]:
    return parse_configuration(xml.Node(ROOT, children=[rule])).rules


def _strip_refused(rule: xml.Node) -> list[str]:
    """Remove and name each action that this cluster refuses together with the conditions and the earlier actions."""
    actions, lines = [child for child in rule.children if child.name in _ACTIONS], []
    rule.children = [child for child in rule.children if child.name not in _ACTIONS]
    for action in sorted(actions, key=lambda one: one.name in _TRANSITIONS):
        rule.children.append(action)
        try:
            _parsed(rule)
        except Refused as error:
            rule.children.pop()
            lines.append(f"its {action.name}: {error.message.partition(': ')[2]}")
    return lines


def _strip(node: xml.Node) -> list[str]:
    """Remove the actions that this cluster lacks, and name those that had an effect."""
    found = [child for child in node.children if child.name in _LEFT_OUT]
    node.children = [child for child in node.children if child.name not in _LEFT_OUT]
    return [*{_LEFT_OUT[child.name]: None for child in found if child.children or child.text.strip() == "true"}]


def _strip_transitions(rule: xml.Node, *, keep: bool) -> list[str]:
    """Remove and name the transitions, or with `keep` only those to a tier whose name is none of S3's classes."""
    lines = []
    for node in (node for name in _TRANSITIONS for node in rule.all(name) if node.children):
        to = node.value("StorageClass") or ""
        if not (keep and is_colder(to, "STANDARD")):
            node.children = []
            lines.append(f"its transition to {to!r}, which is no storage class of this cluster")
    return lines


def _is_empty_action(node: xml.Node) -> bool:
    return node.name in _ACTIONS and not node.children
