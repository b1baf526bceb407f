"""Errors as XML: their elements, and that any client can parse them."""

from hypothesis import given
from hypothesis import strategies as st

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.errors import error_response
from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable


def tree(error: TrilithError) -> xml.Node:
    return xml.parse(error_response(error, "request-1", "host-1", "/bucket/key").body, "Error")


def test_an_error_names_what_was_wrong_and_where() -> None:
    error = Refused(
        "BucketNotEmpty", "no <such> bucket", detail={"bucket": "b", "ArgumentName": "prefix", "leader": "3"}
    )
    assert error_response(error, "request-1", "host-1", "/b").body == (
        b'<?xml version="1.0" encoding="UTF-8"?>\n<Error><Code>BucketNotEmpty</Code>'
        b"<Message>no &lt;such&gt; bucket</Message><BucketName>b</BucketName><ArgumentName>prefix</ArgumentName>"
        b"<Resource>/b</Resource><RequestId>request-1</RequestId><HostId>host-1</HostId></Error>"
    )


def test_a_code_that_s3_lacks_is_mapped_by_its_kind() -> None:
    assert tree(Refused("Odd", "")).value("Code") == "InvalidRequest"
    assert tree(Unavailable("Odd", "")).value("Code") == "ServiceUnavailable"
    assert tree(OutcomeUnknown("Odd", "")).value("Code") == "OutcomeUnknown"
    assert tree(Corrupt("Odd", "")).value("Code") == "InternalError"


@given(st.text(), st.text())
def test_an_error_with_any_text_is_valid_xml(message: str, value: str) -> None:
    found = tree(Refused("InvalidArgument", message, detail={"ArgumentValue": value}))
    assert len(found.value("Message") or "") == len(message)
    assert len(found.value("ArgumentValue") or "") == len(value)
