"""Reduces another store's notification rules to the parts that this cluster supports. Does no I/O.

Notification targets cannot be read through S3. So the rules keep their ARNs, and this cluster needs targets with the
same names.
"""

from api.core.events.notifications.rules import is_supported_event
from api.protocols.s3.protocol import xml
from cluster.errors import Refused

_ROOT = "NotificationConfiguration"


def filter_supported_rules(document: bytes) -> tuple[bytes, list[str]]:
    """Return the supported part of a notification configuration, and a report line for each omitted part. The returned
    document is empty if no rule is left."""
    try:
        nodes = xml.parse(document, _ROOT).children
    except Refused as error:
        return b"", [f"notifications: {error.message}"]
    rules, lacking = [], dict[str, None]()
    for node in nodes:
        if node.name == "EventBridgeConfiguration":
            lacking["delivery to EventBridge is not supported"] = None
        others = [event for event in node.all("Event") if not is_supported_event(event.text.strip())]
        lacking |= dict.fromkeys(f"this cluster does not send the events {event.text.strip()}" for event in others)
        node.children = [child for child in node.children if child not in others]
        if node.find("Event") is not None:
            rules.append(_serialize_element(node))
    return xml.document(_ROOT, rules) if rules else b"", [f"notifications: {what}" for what in lacking]


def _serialize_element(node: xml.Node) -> str:
    return (
        xml.group(node.name, *map(_serialize_element, node.children))
        if node.children
        else xml.element(node.name, node.text)
    )
