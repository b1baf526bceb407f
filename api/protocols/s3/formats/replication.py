"""Replication in S3's formats: the XML of a configuration, and the headers of a replica. Pure.

Trilith adds two headers to S3's. `REPLICA` carries the origin of a replica, in the request that writes it and in the
responses that show it. `ACCEPTS_REPLICAS` in the response to HeadBucket tells a sender that this store knows the first.
"""

import re
from typing import Any

import msgspec

from api.core.operations.replication.configuration import Configuration, parse
from api.core.operations.replication.states import replication_status
from api.protocols.s3.formats.originals import REVISION
from api.protocols.s3.formats.structured import Shape
from api.protocols.s3.protocol import xml
from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.replication import VersionOrigin

ROOT = "ReplicationConfiguration"

REPLICA = "x-trilith-replica"
ACCEPTS_REPLICAS = "x-trilith-accepts-replicas"

_ORIGIN = re.compile(r"([0-9a-f]{32})\.([0-9]{1,18})\.([0-9]{1,15})", re.ASCII)
_UNSET = ({"Status": ""}, {"ReplicaModifications": {"Status": ""}})
_SHAPE = Shape(
    {(ROOT, "Rule"): "Rules", ("And", "Tag"): "Tags"},
    {"Rule", "Filter", "And", "Tag", "SourceSelectionCriteria", "EncryptionConfiguration", "EventThreshold", "Time"},
)


def parse_configuration(document: xml.Node) -> Configuration:
    """The configuration in a document. Raises Refused (MalformedXML, and as `configuration.parse`)."""
    fields = {"Rules": []} | _SHAPE.fields(document)
    return parse(fields | {"Rules": [_without_unset(rule) for rule in fields["Rules"]]})


def _without_unset(rule: dict[str, Any]) -> dict[str, Any]:
    """`mc` sends every element of a rule, and leaves empty those that are not set."""
    conditions = rule.get("Filter")
    if isinstance(conditions, dict) and len(conditions) > 1:
        rule = rule | {"Filter": {name: value for name, value in conditions.items() if value}}
    return {name: value for name, value in rule.items() if value not in _UNSET}


def write_configuration(configuration: Configuration) -> bytes:
    """The document of a configuration."""
    return xml.document(ROOT, [_SHAPE.element(*field) for field in msgspec.to_builtins(configuration).items()])


def origin_text(origin: VersionOrigin) -> str:
    """An origin as the value of `REPLICA`."""
    return f"{origin.source}.{origin.revision}.{origin.order_ms}"


def maybe_origin(text: str) -> VersionOrigin | None:
    """The inverse of `origin_text`, or None for any other text."""
    found = _ORIGIN.fullmatch(text)
    return found and VersionOrigin(found[1], int(found[2]), int(found[3]))


def replication_headers(bucket: Bucket, version: Version) -> list[tuple[str, str]]:
    """The headers that show how far a version is replicated, or that it is a replica."""
    status = replication_status(bucket, version)
    headers = [] if status is None else [("x-amz-replication-status", status)]
    if status is not None and version.arrived_ms:
        headers.append((REVISION, str(version.revision)))
    return [*headers, (REPLICA, origin_text(version.origin))] if status == "REPLICA" else headers
