"""The S3 formats for replication: the XML configuration, and the headers of a replicated version. Does no I/O.

Trilith adds two headers. `REPLICA` carries the origin of a replicated version, both in the request that writes it and
in responses that return it. `ACCEPTS_REPLICAS` in the HeadBucket response signals to the sender that this store
supports the `REPLICA` header.
"""

import re
from typing import Any

import msgspec

from api.core.operations.replication.configuration import Configuration, parse
from api.core.operations.replication.states import replication_status
from api.protocols.s3.formats.originals import REVISION
from api.protocols.s3.formats.structured import DocumentShape
from api.protocols.s3.protocol import xml
from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.replication import VersionOrigin

ROOT = "ReplicationConfiguration"

REPLICA = "x-trilith-replica"
ACCEPTS_REPLICAS = "x-trilith-accepts-replicas"

_ORIGIN = re.compile(r"([0-9a-f]{32})\.([0-9]{1,18})\.([0-9]{1,15})", re.ASCII)
_UNSET = ({"Status": ""}, {"ReplicaModifications": {"Status": ""}})
_SHAPE = DocumentShape(
    {(ROOT, "Rule"): "Rules", ("And", "Tag"): "Tags"},
    {"Rule", "Filter", "And", "Tag", "SourceSelectionCriteria", "EncryptionConfiguration", "EventThreshold", "Time"},
)


def parse_configuration(document: xml.Node) -> Configuration:
    """Parse a `ReplicationConfiguration` document. Raises Refused: MalformedXML, and the errors of
    `configuration.parse`."""
    fields: dict[str, Any] = {"Rules": []} | _SHAPE.to_dict(document)
    return parse(fields | {"Rules": [_drop_empty_elements(rule) for rule in fields["Rules"]]})


def _drop_empty_elements(rule: dict[str, Any]) -> dict[str, Any]:
    """Return a rule without its empty elements. `mc` sends every element of a rule, including the unset ones."""
    conditions = rule.get("Filter")
    if isinstance(conditions, dict) and len(conditions) > 1:
        rule = rule | {"Filter": {name: value for name, value in conditions.items() if value}}
    return {name: value for name, value in rule.items() if value not in _UNSET}


def write_configuration(configuration: Configuration) -> bytes:
    """Return the `ReplicationConfiguration` XML document for a configuration."""
    return xml.document(ROOT, [_SHAPE.to_xml(*field) for field in msgspec.to_builtins(configuration).items()])


def format_version_origin(origin: VersionOrigin) -> str:
    """Format the origin of a replicated version (its identity in the store where it was first written) as the value of
    the `REPLICA` header."""
    return f"{origin.source}.{origin.revision}.{origin.order_ms}"


def maybe_parse_version_origin(text: str) -> VersionOrigin | None:
    """Parse the value of the `REPLICA` header, or return None if it is invalid."""
    found = _ORIGIN.fullmatch(text)
    return found and VersionOrigin(found[1], int(found[2]), int(found[3]))


def replication_headers(bucket: Bucket, version: Version) -> list[tuple[str, str]]:
    """Return the response headers with a version's replication status and, for a replica, its origin."""
    status = replication_status(bucket, version)
    headers = [] if status is None else [("x-amz-replication-status", status)]
    if status is not None and version.arrived_ms:
        headers.append((REVISION, str(version.revision)))
    return [*headers, (REPLICA, format_version_origin(version.origin))] if status == "REPLICA" else headers
