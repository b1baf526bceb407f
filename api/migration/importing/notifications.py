"""The part of another store's notification rules that this cluster can have. Pure.

No store reveals its targets through S3. So the rules keep their ARNs, and need targets of the same names here.
"""

from api.core.events.notifications.rules import is_supported
from api.protocols.s3.protocol import xml
from cluster.errors import Refused

_ROOT = "NotificationConfiguration"


def copyable(document: bytes) -> tuple[bytes, list[str]]:
    """The document to set, which is empty if no rule is left, and a line for each thing that it lacks."""
    try:
        nodes = xml.parse(document, _ROOT).children
    except Refused as error:
        return b"", [f"notifications: {error.message}"]
    rules, lacking = [], dict[str, None]()
    for node in nodes:
        if node.name == "EventBridgeConfiguration":
            lacking["the delivery to EventBridge"] = None
        others = [event for event in node.all("Event") if not is_supported(event.text.strip())]
        lacking |= dict.fromkeys(
            f"the events {event.text.strip()}, which this cluster does not send" for event in others
        )
        node.children = [child for child in node.children if child not in others]
        if node.find("Event") is not None:
            rules.append(_element(node))
    return xml.document(_ROOT, rules) if rules else b"", [f"notifications: {what}" for what in lacking]


def _element(node: xml.Node) -> str:
    return xml.group(node.name, *map(_element, node.children)) if node.children else xml.element(node.name, node.text)
