"""The headers that exist because OpenAPI cannot describe their usual forms."""

import pytest

from api.protocols.rest.headers import parse_object_metadata
from cluster.errors import Refused
from cluster.limits import Limits
from tests.api.refusals import raises_code


def test_type_and_metadata_can_be_given_in_headers_with_fixed_names():
    headers = {"content-type": "application/octet-stream", "x-content-type": "image/png", "x-amz-meta-a": "1"}
    found = parse_object_metadata(headers | {"x-metadata": "City=K%C3%B6ln+1&empty="}, Limits())
    assert (found.content_type, found.user_metadata) == ("image/png", {"a": "1", "city": "Köln 1", "empty": ""})


@pytest.mark.parametrize("text", ["a", "=1", "a+b=1", "a=1&A=2", "a=%0D%0Ab", "a=%FF", '{"a": "1"}'])
def test_metadata_that_no_header_could_carry_is_refused(text):
    with raises_code(Refused, "InvalidHeader"):
        parse_object_metadata({"x-metadata": text}, Limits())
