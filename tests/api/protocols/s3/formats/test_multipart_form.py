"""The parser of upload forms: its events do not depend on how the input is split."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.protocols.s3.formats.multipart_form import (
    AFTER_FILE_BYTES_MAX,
    BEFORE_FILE_BYTES_MAX,
    FIELDS_MAX,
    HEAD_BYTES_MAX,
    Event,
    FieldRead,
    FileBegan,
    FileData,
    FileEnded,
    FormParser,
    is_multipart_form,
    parse_boundary,
)
from cluster.errors import Refused

BOUNDARY = b"----WebKitFormBoundary7MA4YWxkTrZu0gW"


def part(name: str, value: bytes, *, filename: str | None = None) -> bytes:
    """A part after its delimiter."""
    named = "" if filename is None else f'; filename="{filename}"'
    return b'\r\n--%b\r\nContent-Disposition: form-data; name="%b"%b\r\n\r\n%b' % (
        BOUNDARY,
        name.encode(),
        named.encode(),
        value,
    )


def form(*parts: bytes) -> bytes:
    """A whole body."""
    return b"".join(parts)[2:] + b"\r\n--" + BOUNDARY + b"--\r\n"


def read(raw: bytes, step: int | None = None) -> list[Event]:
    """The events of a form that is fed in pieces of `step` bytes. Adjacent data is joined."""
    machine = FormParser(BOUNDARY)
    events: list[Event] = []
    step = step or len(raw) + 1
    for start in range(0, len(raw), step):
        for event in machine.feed(raw[start : start + step]):
            match events, event:
                case [*_, FileData(before)], FileData(data):
                    events[-1] = FileData(before + data)
                case _:
                    events.append(event)
    machine.end()
    return events


def outcome(raw: bytes, step: int | None = None) -> list[Event] | str:
    """The events, or the code of the error."""
    try:
        return read(raw, step)
    except Refused as error:
        return error.code


def test_a_form_is_parsed_into_fields_and_a_file() -> None:
    raw = form(part("Key", "a/ü".encode()), part("empty", b""), part("file", b"bytes", filename="x.txt"))
    assert read(raw) == [
        FieldRead("key", "a/ü"),
        FieldRead("empty", ""),
        FileBegan("x.txt"),
        FileData(b"bytes"),
        FileEnded(),
    ]


def test_a_file_can_be_empty() -> None:
    assert read(form(part("file", b""))) == [FileBegan(""), FileEnded()]


def test_the_file_is_the_part_named_file_even_if_others_have_a_filename() -> None:
    raw = form(part("key", b"k", filename="key"), part("FILE", b"f"))
    assert read(raw) == [FieldRead("key", "k"), FileBegan(""), FileData(b"f"), FileEnded()]


def test_parts_after_the_file_are_ignored() -> None:
    raw = form(part("file", b"f"), part("key", b"late"), part("submit", b"\xff")) + b"anything"
    assert read(raw) == [FileBegan(""), FileData(b"f"), FileEnded()]


def test_the_preamble_is_ignored() -> None:
    assert read(b"preamble\r\n" + form(part("file", b"f")))[0] == FileBegan("")


def test_boundaries_can_end_in_blanks_and_parts_can_have_other_headers() -> None:
    head = b"content-type: text/plain\r\nCONTENT-DISPOSITION:form-data;NAME=file ; filename=x;"
    raw = b"--%b \t\r\n%b\r\n\r\nf\r\n--%b--" % (BOUNDARY, head, BOUNDARY)
    assert read(raw)[:2] == [FileBegan("x"), FileData(b"f")]


@pytest.mark.parametrize(
    ("written", "filename"),
    [
        ("a b.txt", "a b.txt"),
        ("dir/sub/a.txt", "a.txt"),
        ("C:\\dir\\a.txt", "a.txt"),
        ('a \\"b\\".txt', 'a "b".txt'),
        ("a%22b.txt", 'a"b.txt'),
        ("a;b=c.txt", "a;b=c.txt"),
        ("é.txt", "é.txt"),
        ("dir/", ""),
    ],
)
def test_folders_are_removed_from_a_filename(written: str, filename: str) -> None:
    assert read(form(part("file", b"", filename=written)))[0] == FileBegan(filename)


@pytest.mark.parametrize("near", [b"\r", b"\r\n", b"\r\n-", b"\r\n--", b"\r\n--" + BOUNDARY[:-1], b"\r\r\n--", b"--"])
def test_data_can_contain_the_start_of_a_boundary(near: bytes) -> None:
    for content in (near, near + near, b"x" + near + b"y", near + b"--" + BOUNDARY):
        if b"\r\n--" + BOUNDARY in content:
            continue
        raw = form(part("field", content), part("file", content))
        expected = [FieldRead("field", content.decode()), FileBegan(""), FileData(content), FileEnded()]
        for step in (1, 2, 3, 7, None):
            assert read(raw, step) == expected


def test_data_within_the_file_is_not_copied() -> None:
    machine = FormParser(BOUNDARY)
    machine.feed(b"--" + BOUNDARY + b"\r\nContent-Disposition: form-data; name=file\r\n\r\n")
    piece = bytes(100_000)
    [event] = machine.feed(piece)
    assert isinstance(event, FileData)
    assert event.data is piece


CONTENT = st.lists(
    st.sampled_from([b"\r", b"\n", b"-", b"\r\n--", BOUNDARY[:5], BOUNDARY[:-1], b"x"]), max_size=12
).map(b"".join)
NAMES = st.sampled_from(["key", "Policy", "x-amz-meta-a", "success_action_status"])


@given(st.lists(st.tuples(NAMES, CONTENT), max_size=4), CONTENT, CONTENT, st.lists(st.integers(1, 80), max_size=30))
def test_the_events_do_not_depend_on_how_the_body_is_split(
    fields: list[tuple[str, bytes]], content: bytes, after: bytes, steps: list[int]
) -> None:
    raw = form(*(part(name, value) for name, value in fields), part("file", content), part("z", after)) + after
    expected: list[Event] = [FieldRead(name.lower(), value.decode()) for name, value in fields]
    expected += [FileBegan(""), *([FileData(content)] if content else []), FileEnded()]
    machine, at, got = FormParser(BOUNDARY), 0, list[Event]()
    for step in [*steps, len(raw)]:
        got += machine.feed(raw[at : at + step])
        at += step
    machine.end()
    data = b"".join(event.data for event in got if isinstance(event, FileData))
    assert data == content
    assert [event for event in got if not isinstance(event, FileData)] == [
        event for event in expected if not isinstance(event, FileData)
    ]


PIECES = st.sampled_from(
    [
        b"\r\n--" + BOUNDARY,
        b"--" + BOUNDARY,
        b"--",
        b"\r\n",
        b"\r\n\r\n",
        b" ",
        b"\xff",
        b"\0",
        b"x",
        b'Content-Disposition: form-data; name="file"',
        b'Content-Disposition: form-data; name="key"; filename="',
        b"A: b\r\n",
        b"Content-Transfer-Encoding: base64\r\n",
        part("file", b"f"),
        part("key", b"k"),
        b"y" * BEFORE_FILE_BYTES_MAX,
        b"z" * (HEAD_BYTES_MAX // 2),
    ]
)


@given(st.lists(PIECES, max_size=14).map(b"".join), st.integers(1, 5000))
def test_the_outcome_for_any_bytes_does_not_depend_on_how_they_are_split(raw: bytes, step: int) -> None:
    assert outcome(raw, step) == outcome(raw)


@given(st.binary(max_size=300))
def test_any_bytes_are_parsed_or_refused(raw: bytes) -> None:
    for body in (raw, b"--" + BOUNDARY + raw, part("file", b"")[2:] + raw):
        found = outcome(body)
        assert isinstance(found, list) or found in {
            "MalformedPOSTRequest",
            "IncompleteBody",
            "IncorrectNumberOfFilesInPostRequest",
        }


@pytest.mark.parametrize(
    ("raw", "code"),
    [
        (b"", "MalformedPOSTRequest"),
        (b"a=b&c=d", "MalformedPOSTRequest"),
        (b"--other\r\n\r\n", "MalformedPOSTRequest"),
        (form(part("file", b"f"))[:-4], "IncompleteBody"),
        (form(part("file", b"f"))[:-3], "IncompleteBody"),
        (form(part("key", b"k"))[:-6], "IncompleteBody"),
        (form(part("key", b"k")), "IncorrectNumberOfFilesInPostRequest"),
        (b"--" + BOUNDARY + b"--", "IncorrectNumberOfFilesInPostRequest"),
        (form(part("file", b"f"), part("File", b"g")), "IncorrectNumberOfFilesInPostRequest"),
        (form(part("file", b"f\r\n--" + BOUNDARY + b"more")), "MalformedPOSTRequest"),
        (form(part("key", b"\xff")), "MalformedPOSTRequest"),
        (form(part("", b"")), "MalformedPOSTRequest"),
        (form(b"\r\n--" + BOUNDARY + b"\r\n\r\nvalue"), "MalformedPOSTRequest"),
        (form(b"\r\n--" + BOUNDARY + b"\r\nContent-Type: text/plain\r\n\r\nvalue"), "MalformedPOSTRequest"),
    ],
)
def test_a_form_that_is_incomplete_or_without_one_file_is_refused(raw: bytes, code: str) -> None:
    assert outcome(raw) == code
    assert outcome(raw, 1) == code


@pytest.mark.parametrize(
    "head",
    [
        b'Content-Disposition: attachment; name="a"',
        b'Content-Disposition: form-data; name="a',
        b'Content-Disposition: form-data; name="a"; name="b"',
        b'Content-Disposition: form-data; name="a" "b"',
        b'Content-Disposition: form-data; name="a"\r\nContent-Disposition: form-data; name="b"',
        b'Content-Disposition: form-data; name="\xff"',
        b'Content-Disposition: form-data; name="a\0"',
        b'Content-Disposition: form-data;\r\n name="a"',
        b'Content-Disposition : form-data; name="a"',
        b'Content-Disposition: form-data; name="a"\r\nno colon',
        b'Content-Disposition: form-data; name="a"\r\nContent-Transfer-Encoding: base64',
    ],
)
def test_ambiguous_part_headers_are_refused(head: bytes) -> None:
    assert outcome(form(b"\r\n--%b\r\n%b\r\n\r\nvalue" % (BOUNDARY, head))) == "MalformedPOSTRequest"


def test_everything_before_the_file_is_limited_to_20_kib() -> None:
    most = BEFORE_FILE_BYTES_MAX - len(part("a", b"") + part("file", b""))
    for step in (1, 1000, None):
        assert FileBegan("") in read(form(part("a", b"v" * most), part("file", b"")), step)
        too_much = form(part("a", b"v" * (most + 1)), part("file", b""))
        assert outcome(too_much, step) == "MaxPostPreDataLengthExceededError"


def test_the_headers_of_a_part_are_limited_to_8_kib() -> None:
    for name, code in (
        ("n" * (HEAD_BYTES_MAX - 100), "IncompleteBody"),
        ("n" * HEAD_BYTES_MAX, "MalformedPOSTRequest"),
    ):
        assert outcome(part(name, b"")[2:]) == outcome(part(name, b"")[2:], 100) == code


def test_a_form_is_limited_to_100_fields() -> None:
    fields = [part("a", b"v")] * FIELDS_MAX
    assert len(read(form(*fields, part("file", b"")))) == FIELDS_MAX + 2
    assert outcome(form(*fields, part("a", b"v"), part("file", b""))) == "MalformedPOSTRequest"


def test_everything_after_the_file_is_limited() -> None:
    junk = b"j" * AFTER_FILE_BYTES_MAX
    assert outcome(form(part("file", b""), part("z", junk)), 65536) == "MaxMessageLengthExceeded"
    assert outcome(form(part("file", b"")) + junk, 65536) == "MaxMessageLengthExceeded"


@pytest.mark.parametrize(
    ("content_type", "boundary"),
    [
        ("multipart/form-data; boundary=abc", b"abc"),
        ('Multipart/Form-Data;charset=utf-8; BOUNDARY="a b(c)"', b"a b(c)"),
        ("multipart/form-data; boundary=" + "x" * 70, b"x" * 70),
        ("multipart/form-data; boundary=----a=_b", b"----a=_b"),
    ],
)
def test_a_boundary_can_be_quoted(content_type: str, boundary: bytes) -> None:
    assert is_multipart_form(content_type)
    assert parse_boundary(content_type) == boundary


@pytest.mark.parametrize(
    "content_type",
    [
        "multipart/form-data",
        "multipart/form-data; boundary=",
        "multipart/form-data; boundary=" + "x" * 71,
        'multipart/form-data; boundary="abc "',
        'multipart/form-data; boundary="a\r\nb"',
        "multipart/form-data; boundary=é",
        "multipart/form-data; boundary=a; boundary=b",
        'multipart/form-data; boundary="a',
    ],
)
def test_an_invalid_boundary_is_refused(content_type: str) -> None:
    with pytest.raises(Refused) as caught:
        parse_boundary(content_type)
    assert caught.value.code == "MalformedPOSTRequest"


def test_other_content_types_are_not_forms() -> None:
    assert not is_multipart_form("multipart/form-data-x; boundary=a")
    assert not is_multipart_form("application/x-www-form-urlencoded")


def form_with_file(parameters):
    return form(
        f"\r\n--{BOUNDARY.decode()}\r\nContent-Disposition: form-data; name=file; {parameters}\r\n\r\nx".encode()
    )


@pytest.mark.parametrize(
    ("parameters", "name"),
    [
        ("filename=\"=?utf-8?B?TcOkcnoucGRm?=\"; filename*=utf-8''M%C3%A4rz.pdf", "März.pdf"),
        ("filename*=UTF-8'de'M%C3%A4rz.pdf; filename=M_rz.pdf", "März.pdf"),
        ("filename*=\"iso-8859-1''M%E4rz.pdf\"", "März.pdf"),
        ("filename*1=z.pdf; filename*0*=utf-8''M%C3%A4r", "März.pdf"),
        ("filename=other.pdf; filename*=utf-8''März%20日本.pdf", "März 日本.pdf"),
        ("filename*0=long; filename*1=er.pdf", "longer.pdf"),
        ("filename*=utf-8''..%2F%5Ca%22%5C%3Cb%3E", "<b>"),
        ("filename*=utf-8''; filename=a.txt", "a.txt"),
        ('filename="=?utf-8?B?TcOkcnoucGRm?="', "März.pdf"),
        ('filename="=?ISO-8859-1?Q?M=E4rz_?= =?utf-8?b?Mi5wZGY=?="', "März 2.pdf"),
        ('filename="März %22neu%22 100%25.pdf"', 'März "neu" 100%25.pdf'),
        ('filename="a=?b?c?d?=.txt"', "a=?b?c?d?=.txt"),
    ],
)
def test_the_name_of_a_file_is_decoded(parameters, name):
    assert read(form_with_file(parameters))[0] == FileBegan(name)


@pytest.mark.parametrize(
    "parameters",
    [
        "filename*=utf-8''M%E4rz",
        "filename*=unknown''a",
        "filename*=hex''61",
        "filename*=utf-7''%2B2AA-",
        "filename*x=a",
        'filename="=?utf-8?B?5A==?="',
        'filename="=?utf-8?B?T?="',
    ],
)
def test_a_name_that_cannot_be_decoded_is_refused(parameters):
    with pytest.raises(Refused, match="file name"):
        read(form_with_file(parameters))
