"""Files that people type are read as they were meant, or refused."""

import pytest

from api.cli.events.targets import credential_request_fields
from api.cli.importing.s3_command import other_store_connection_settings
from api.client.encryption import customer_key_headers
from cluster.input_files import UnusableFile, read_bytes, read_secret
from cluster.text import decode_json


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("form", ["{}", "{}\n", "{} \r\n", "\n{}\n  \n"])
def test_secrets_are_the_same_from_every_editor(tmp_path, encoding, form):
    file = tmp_path / "secret"
    file.write_bytes(form.format("open sésame").encode(encoding))
    assert credential_request_fields(None, str(file), None, None, None) == {"secret": "open sésame"}
    file.write_bytes(form.format("access\r\nsecret").encode(encoding))
    access = other_store_connection_settings("http://127.0.0.1:1", str(file))
    assert (access.access_key, access.secret_key) == ("access", "secret")
    file.write_bytes(form.format("00" * 32).encode(encoding))
    assert "A" * 43 + "=" in customer_key_headers(file).values()


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("sésame".encode("cp1252"), "encoding is not supported"),
        (b"sesame\0", "not text"),
        (b"# the password\nsesame\n", "several lines"),
    ],
)
def test_a_secret_that_could_be_misread_is_refused_and_not_quoted(tmp_path, content, reason):
    (tmp_path / "secret").write_bytes(content)
    with pytest.raises(UnusableFile, match=reason) as refused:
        read_secret(tmp_path / "secret")
    assert "same" not in refused.value.strerror


def test_a_long_file_is_not_cut_off(tmp_path):
    (tmp_path / "file").write_bytes(b"12345")
    assert read_bytes(tmp_path / "file", 5) == b"12345"
    with pytest.raises(UnusableFile, match="more than 4 B"):
        read_bytes(tmp_path / "file", 4)


@pytest.mark.parametrize("text", ['{"a": 1, "a": 1}', '{"b": [{"a": 1, "\\u0061": 2}]}'])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_repeated_field_in_json_is_an_error(text, encoding):
    with pytest.raises(ValueError, match="'a' 2 times"):
        decode_json(text.encode(encoding), dict)
    assert decode_json('{"a": {"a": 1}}'.encode(encoding), dict) == {"a": {"a": 1}}
