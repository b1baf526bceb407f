"""Continuation tokens, and undecodable bucket settings."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.protocols.s3.formats.continuation_tokens import decode_token, encode_token
from cluster.errors import Refused
from metaraft.protocol.commands.buckets import SetBucketSetting
from tests.api.protocols.s3.dialect_client import MemoryDialect

MARKER = st.text(st.characters(codec="utf-8"), max_size=1024)


@given(MARKER)
def test_a_token_decodes_to_its_marker(marker: str) -> None:
    token = encode_token(marker)
    assert token.isascii()
    assert decode_token(token) == marker


@given(MARKER, st.integers(0, 1000), st.sampled_from("ABab01-_=+ %"))
def test_a_changed_token_is_refused(marker: str, place: int, character: str) -> None:
    token = encode_token(marker)
    place %= len(token)
    changed = token[:place] + character + token[place + 1 :]
    try:
        found = decode_token(changed)
    except Refused:
        return
    assert found == marker, "unused bits of the last character only"


@given(st.text())
def test_text_that_is_not_a_token_is_refused(text: str) -> None:
    with pytest.raises(Refused, match="The continuation token provided is incorrect"):
        decode_token(text)


@pytest.mark.parametrize("raw", [b"", b"1", b"1abcd", b"2abcdkey", b"1\xff\xff\xff\xffkey", b"1abcd\xff"])
def test_encoded_bytes_that_are_not_a_token_are_refused(raw: bytes) -> None:
    with pytest.raises(Refused) as caught:
        decode_token(base64.urlsafe_b64encode(raw).decode().rstrip("="))
    assert caught.value.code == "InvalidArgument"


@pytest.mark.parametrize(
    ("name", "query"), [("cors", "cors"), ("tagging", "tagging"), ("request-payment", "requestPayment")]
)
async def test_an_undecodable_setting_is_an_internal_error(name: str, query: str) -> None:
    s3 = MemoryDialect()
    s3.bucket()
    s3.do(SetBucketSetting("bucket", name, b"\xc1"))
    found = await s3.call("GET", f"/bucket?{query}")
    assert (found.status, found.code) == (500, "InternalError")
