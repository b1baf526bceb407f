"""XML documents in requests: limits on memory and time."""

import pytest

from api.runtime.admission.documents import RequestBodyMemoryLimit
from cluster.errors import Unavailable
from cluster.limits import MIB
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.signed_client import ANN_DATA, code, two_users


def test_documents_share_a_limit_and_count_only_the_bytes_that_arrived() -> None:
    memory = RequestBodyMemoryLimit(100)
    with memory.buffer() as slow, memory.buffer() as other:
        memory.append(slow, b"x" * 10)
        memory.append(other, b"x" * 90)
        with pytest.raises(Unavailable) as caught:
            memory.append(slow, b"x")
        assert (caught.value.code, caught.value.limit) == ("SlowDown", {"documents_bytes_max": 100})
    with memory.buffer() as data:
        memory.append(data, b"x" * 100)
        assert len(data) == 100


READERS = (
    ("PUT", "/new"),
    ("PUT", "/anns?versioning"),
    ("PUT", "/anns?tagging"),
    ("PUT", "/anns?cors"),
    ("PUT", "/anns?requestPayment"),
    ("PUT", "/anns?acl"),
    ("PUT", "/anns/k?tagging"),
    ("PUT", "/anns/k?acl"),
    ("POST", "/anns?delete"),
    ("POST", "/anns/k?uploadId={upload}"),
)

COSTLY = (
    b"<!DOCTYPE a [<!ENTITY b '" + b"b" * 1000 + b"'><!ENTITY c '&b;&b;&b;'>]><Tagging>&c;</Tagging>",
    b'<!DOCTYPE a SYSTEM "file:///etc/passwd"><Tagging/>',
    b"<a>" * 10_000,
    b"<Tagging " + b" ".join(b'a%d=""' % number for number in range(20_000)) + b"/>",
    b"x" * (9 * MIB),
)


@pytest.mark.exhaustive
async def test_expensive_documents_are_refused() -> None:
    async with two_users() as on:
        upload = await on.begin(on.ann, "/anns/k")
        for method, target in READERS:
            for body in COSTLY:
                answer = await on.ann(method, target.format(upload=upload), body, {"content-md5": md5(body)})
                assert answer.status == 400, (target, body[:40])
                known = ("MalformedXML", "MalformedACLError", "MaxMessageLengthExceeded")
                assert code(answer) in known, (target, body[:40])
        assert (await on.ann("GET", "/anns/k")).body == ANN_DATA
