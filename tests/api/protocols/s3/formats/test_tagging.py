"""Tags in documents and headers, and their validation."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.protocols.s3.formats.tagging import parse_tagging, parse_tagging_header, write_tagging
from api.protocols.s3.protocol import xml
from api.runtime.http.tags import BUCKET_TAGS_MAX, OBJECT_TAGS_MAX
from cluster.errors import Refused

TEXT = st.text(st.characters(categories=["L", "Zs", "N"], include_characters="+-=._:/@"), max_size=128)
TAGS = st.dictionaries(TEXT.filter(lambda key: key and not key.lower().startswith("aws:")), TEXT, max_size=10)


def parsed(document: str | bytes, most: int = OBJECT_TAGS_MAX) -> dict[str, str]:
    raw = document.encode() if isinstance(document, str) else document
    return parse_tagging(xml.parse(raw, "Tagging"), tags_max=most)


def of(*tags: tuple[str, str]) -> str:
    inner = "".join(f"<Tag><Key>{xml.escape(key)}</Key><Value>{xml.escape(value)}</Value></Tag>" for key, value in tags)
    return f"<Tagging><TagSet>{inner}</TagSet></Tagging>"


def code(document: str, most: int = OBJECT_TAGS_MAX) -> str:
    with pytest.raises(Refused) as caught:
        parsed(document, most)
    return caught.value.code


def header_code(value: str) -> str:
    with pytest.raises(Refused) as caught:
        parse_tagging_header(value)
    return caught.value.code


@given(TAGS)
def test_a_written_document_parses_to_the_same_tags(tags: dict[str, str]) -> None:
    assert parsed(write_tagging(tags)) == tags


def test_the_document_is_like_s3s() -> None:
    assert write_tagging({"a": "1", "b": "<&>"}) == (
        b'<?xml version="1.0" encoding="UTF-8"?>\n<Tagging xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><TagSet>'
        b"<Tag><Key>a</Key><Value>1</Value></Tag><Tag><Key>b</Key><Value>&lt;&amp;&gt;</Value></Tag></TagSet></Tagging>"
    )


def test_namespaces_and_white_space_between_elements_are_ignored() -> None:
    document = """<Tagging xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
      <TagSet> <Tag> <Key>a</Key> <Value></Value> </Tag> </TagSet>
    </Tagging>"""
    assert parsed(document) == {"a": ""}


@pytest.mark.parametrize(
    "document",
    [
        "<Tagging/>",
        "<Tagging><TagSet/><TagSet/></Tagging>",
        "<Tagging><TagSet><Tag><Key>a</Key></Tag></TagSet></Tagging>",
        "<Tagging><TagSet><Tag><Value>a</Value></Tag></TagSet></Tagging>",
        "<Tagging><TagSet><Tag><Key>a</Key><Key>b</Key><Value/></Tag></TagSet></Tagging>",
        "<Tagging><TagSet><Tag><Key>a</Key><Value/><Extra/></Tag></TagSet></Tagging>",
        "<Tagging><TagSet><Label/></TagSet></Tagging>",
        "<Tagging><Other/></Tagging>",
        "<Tags/>",
        "<Tagging><TagSet>",
        "",
        "<!DOCTYPE x [<!ENTITY a 'b'>]><Tagging><TagSet/></Tagging>",
    ],
)
def test_an_invalid_tagging_document_is_malformed(document: str) -> None:
    assert code(document) == "MalformedXML"


@pytest.mark.parametrize(
    "tag",
    [
        ("", "value"),
        ("k" * 129, "value"),
        ("key", "v" * 257),
        ("key!", "value"),
        ("key", "a,b"),
        ("key", "tab\there"),
        ("aws:cost", "1"),
        ("AWS:cost", "1"),
    ],
)
def test_an_invalid_tag_is_refused(tag: tuple[str, str]) -> None:
    assert code(of(tag)) == "InvalidTag"


def test_the_longest_tags_and_all_scripts_are_accepted() -> None:
    tags = [("k" * 127 + str(number), "v" * 256) for number in range(10)]
    assert parsed(of(*tags)) == dict(tags)
    assert parsed(of(("Größe + - = . _ : / @ 数", "١٢٣"))) == {"Größe + - = . _ : / @ 数": "١٢٣"}


@pytest.mark.parametrize("most", [OBJECT_TAGS_MAX, BUCKET_TAGS_MAX])
def test_the_number_of_tags_is_limited(most: int) -> None:
    tags = [(f"k{number}", "") for number in range(most + 1)]
    assert len(parsed(of(*tags[:-1]), most)) == most
    assert code(of(*tags), most) == "InvalidTag"


def test_a_duplicate_key_is_invalid() -> None:
    assert code(of(("a", "1"), ("a", "2"))) == "InvalidTag"


@pytest.mark.parametrize(
    ("value", "tags"),
    [
        ("", {}),
        ("a=1&b=2", {"a": "1", "b": "2"}),
        ("a", {"a": ""}),
        ("a=", {"a": ""}),
        ("a+b=c%20d", {"a b": "c d"}),
        ("a=1=2", {"a": "1=2"}),
        ("k%C3%B6=%2B", {"kö": "+"}),
    ],
)
def test_the_tagging_header_is_a_query_string(value: str, tags: dict[str, str]) -> None:
    assert parse_tagging_header(value) == tags


def test_an_invalid_tagging_header_is_an_invalid_argument() -> None:
    assert header_code("a=1&a=2") == "InvalidArgument"
    assert header_code("a=%FF") == "InvalidArgument"


def test_the_tags_in_a_header_are_validated() -> None:
    assert header_code("&".join(f"k{number}=" for number in range(11))) == "InvalidTag"
    assert header_code("aws:a=1") == "InvalidTag"
    assert header_code("a=%00") == "InvalidTag"
    assert header_code("=1") == "InvalidTag"


@given(st.text())
def test_any_tagging_header_is_parsed_or_refused(value: str) -> None:
    try:
        tags = parse_tagging_header(value)
    except Refused:
        return
    assert len(tags) <= OBJECT_TAGS_MAX
