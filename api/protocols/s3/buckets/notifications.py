"""Handlers and XML format for GetBucketNotificationConfiguration and PutBucketNotificationConfiguration.

A queue, a topic and a Lambda configuration each name a target, and all three deliver the same message.
"""

import uuid
from base64 import b64encode
from collections.abc import Iterator
from dataclasses import dataclass

from api.core.events.notifications.buckets import BucketNotifications
from api.core.events.notifications.rules import Rule, Service, invalid_rule_error
from api.core.events.targets import target_name_from_arn
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import empty_response, xml_response
from api.runtime.http.messages import Response
from cluster.errors import Refused
from cluster.limits import MIB

_ROOT = "NotificationConfiguration"
_SKIP_VALIDATION_HEADER = "x-amz-skip-destination-validation"
_SERVICES: dict[str, Service] = {
    "QueueConfiguration": "Queue",
    "TopicConfiguration": "Topic",
    "CloudFunctionConfiguration": "CloudFunction",
}
_ARN_CHARACTERS_MAX = 256


@dataclass(frozen=True, slots=True)
class NotificationHandlers:
    """Handlers for the notification rules of a bucket."""

    notifications: BucketNotifications

    def handlers_by_operation(self) -> dict[str, Handler]:
        """Return the handlers, keyed by S3 operation name."""
        return {"GetBucketNotificationConfiguration": self._get, "PutBucketNotificationConfiguration": self._put}

    async def _get(self, request: S3Request) -> Response:
        rules = await self.notifications.get(request.bucket, request.call)
        return xml_response(xml.document(_ROOT, map(_rule_to_xml, rules)))

    async def _put(self, request: S3Request) -> Response:
        skip = request.headers.get(_SKIP_VALIDATION_HEADER, "false")
        if skip.lower() not in ("true", "false"):
            raise invalid_rule_error(f"{_SKIP_VALIDATION_HEADER} must be true or false", _SKIP_VALIDATION_HEADER, skip)
        rules = list(_parse_rules(await read_document(request, _ROOT, bytes_max=MIB)))
        await self.notifications.put(request.bucket, rules, request.call, test=skip.lower() == "false")
        return empty_response()


def _parse_rules(document: xml.Node) -> Iterator[Rule]:
    if document.find("EventBridgeConfiguration") is not None:
        raise Refused(
            "NotImplemented",
            "EventBridge is not supported; specify a notification target in a QueueConfiguration instead",
        )
    xml.check_child_names(document, *_SERVICES)
    for node in document.children:
        service = _SERVICES[node.name]
        xml.check_child_names(node, "Id", service, "Event", "Filter")
        arn = xml.required_child(node, service).text.strip()
        target = target_name_from_arn(arn) if len(arn) <= _ARN_CHARACTERS_MAX else None
        if target is None:
            raise invalid_rule_error(
                "The ARN is not well formed; `trilith target list` shows the ARNs of the notification targets",
                service,
                arn,
            )
        events = tuple(event.text.strip() for event in node.all("Event"))
        if not events:
            raise xml.malformed_error(f"{node.name} must have an Event")
        given = xml.optional_child(node, "Id")
        # A generated notification rule id has the same format as in S3.
        rule_id = given.text if given and given.text else b64encode(str(uuid.uuid4()).encode()).decode()
        yield Rule(rule_id, target, arn, events, tuple(_parse_filters(xml.optional_child(node, "Filter"))), service)


def _parse_filters(node: xml.Node | None) -> Iterator[tuple[str, str]]:
    if node is None:
        return
    xml.check_child_names(node, "S3Key")
    key = xml.optional_child(node, "S3Key") or xml.Node("S3Key")
    xml.check_child_names(key, "FilterRule")
    for rule in key.children:
        xml.check_child_names(rule, "Name", "Value")
        yield xml.required_child(rule, "Name").text.strip(), xml.required_child(rule, "Value").text


def _rule_to_xml(rule: Rule) -> str:
    filters = [
        xml.group("FilterRule", xml.element("Name", name), xml.element("Value", text)) for name, text in rule.filters
    ]
    return xml.group(
        f"{rule.service}Configuration",
        xml.element("Id", rule.id),
        xml.element(rule.service, rule.arn),
        *(xml.element("Event", event) for event in rule.events),
        xml.group("Filter", xml.group("S3Key", *filters)) if filters else "",
    )
