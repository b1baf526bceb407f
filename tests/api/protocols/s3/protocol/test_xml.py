"""The XML parser: its time for hostile documents."""

import pytest

from api.protocols.s3.protocol import xml
from cluster.errors import Refused
from tests.cpu_time import cpu_limit

CPU_S_MAX = 5.0
"""CPU time of this thread, so other load does not count. Far above the time that the parser needs, and far below the
time that joining the text piece by piece would need."""


def test_text_between_many_elements_is_parsed_in_linear_time() -> None:
    body = b"<a>" + (b"<b/>" + b"x" * 80) * 90_000 + b"</a>"
    assert len(body) < xml.BODY_BYTES_MAX
    with cpu_limit(CPU_S_MAX):
        found = xml.parse(body, "a")
    assert found.text == "x" * 80 * 90_000


@pytest.mark.parametrize(
    "body",
    [
        b"<a " + b" ".join(b'a%d=""' % number for number in range(700_000)) + b"/>",
        b"<a><b c='" + b"x" * 200_000 + b"'/></a>",
        b"<a><!--" + b"x" * 200_000 + b"--></a>",
        b"<a></a" + b" " * 200_000 + b">",
        b"<a>" + b"<b/>" * 100_001 + b"</a>",
        b"<a>" * 17 + b"</a>" * 17,
        b"<!DOCTYPE a [<!ENTITY b 'bb'><!ENTITY c '&b;&b;'>]><a>&c;</a>",
        b"<a>&b;</a>",
    ],
    ids=["attributes", "value", "comment", "end", "elements", "depth", "entities", "reference"],
)
def test_an_expensive_document_is_refused_early(body: bytes) -> None:
    with cpu_limit(CPU_S_MAX / 2):
        with pytest.raises(Refused) as caught:
            xml.parse(body, "a")
        assert caught.value.code == "MalformedXML"


@pytest.mark.exhaustive
def test_long_valid_documents_are_parsed() -> None:
    key = "&#38;" * 1024
    body = "<Delete>" + f"<Object><Key>{key}</Key></Object>" * 1000 + "</Delete>"
    assert {node.value("Key") for node in xml.parse(body.encode(), "Delete").all("Object")} == {"&" * 1024}
    for encoding in ("utf-8", "utf-16"):
        text = f"<a>{'<b>x</b>' * 30_000}<c>{'y' * 300_000}</c></a>".encode(encoding)
        assert xml.parse(text, "a").value("c") == "y" * 300_000
