"""The headers that describe a replica."""

from api.client.s3 import encode_header_for_forwarding
from api.steward.replication.comparison import changed_headers
from api.steward.replication.description import replica_request_headers
from metaraft.protocol.model import Inline, Version
from metaraft.protocol.replication import ReplicationRoute
from tests.api.protocols.s3.minio.packing import EXTRACT


def test_another_store_is_not_asked_to_unpack_a_replica():
    version = Version(1, 1, 0, "", "a/b", Inline(b""), user_metadata={"snowball-auto-extract": "true", "a": "1"})
    other, own = (replica_request_headers(version, ReplicationRoute("far"), 0, raw=raw) for raw in (False, True))
    kept = {"content-type": "a/b", "x-amz-meta-a": "1"}
    assert other == dict(encode_header_for_forwarding(*one) for one in kept.items())
    assert own == dict(encode_header_for_forwarding(*one) for one in (kept | EXTRACT).items())
    assert changed_headers(version, kept) == []
