"""`trilith.Client` against scripted servers: how it finds a cluster, and what it does when a connection breaks."""

import hashlib
import sys
from base64 import b64encode
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

import trilith
from api.client import logins
from tests.api.client.http_script import answering, scripted
from tests.api.refusals import raises_code
from trilith._client import http, multipart, objects
from trilith._client.names import Name
from trilith._client.profiles import Profile
from trilith._client.progress import NoMeter
from trilith._client.settings import ConnectionSettings

DIGEST = f'ETag: "e"\r\nRepr-Digest: sha-256=:{b64encode(hashlib.sha256(b"hello").digest()).decode()}:\r\n'
WRITTEN = b'{"key": "x", "etag": "e", "created": "2026-01-01T00:00:00Z", "version_id": null}'


@pytest.fixture(autouse=True)
def _no_pauses_or_settings(monkeypatch, tmp_path):
    monkeypatch.setattr(http.HttpClient, "pause", lambda *_: None)
    monkeypatch.setattr("os.environ", {"XDG_CONFIG_HOME": str(tmp_path)})


def box_at(script):
    return trilith.Client(script.endpoint, access_key="AK", secret_key="SK").bucket("box")


def breaking_off(headers=""):
    return lambda connection, _: connection.sendall(f"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n{headers}\r\nhe".encode())


def test_the_cluster_comes_from_the_arguments_a_profile_or_the_environment(monkeypatch):
    with raises_code(trilith.Refused, "NoProfile"):
        trilith.Client()
    for name in ("usual", "named"):
        logins.save(name, Profile((f"http://{name}.invalid",), "AK", "SK"), b"")
    logins.set_default_profile("usual")
    assert "usual" in repr(trilith.Client())
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "other")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    with raises_code(trilith.Refused, "TwoKeys"):
        trilith.Client()
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://exported.invalid")
    assert "exported" in repr(trilith.Client())
    assert "named" in repr(trilith.Client(profile="named"))
    monkeypatch.setenv("TRILITH_PROFILE", "named")
    assert "named" in repr(trilith.Client())
    assert "given" in repr(trilith.Client("http://given.invalid"))


def test_a_broken_download_continues_at_the_same_byte_of_the_same_object():
    rest = answering(206, b"llo", headers='ETag: "e"\r\nContent-Range: bytes 2-4/5\r\n')
    with scripted(breaking_off(DIGEST), rest) as script:
        assert box_at(script).get("x").content == b"hello"
    assert (script.seen[1].header("Range"), script.seen[1].header("If-Match")) == ("bytes=2-", '"e"')


def test_the_first_bytes_of_an_empty_object_are_empty():
    with scripted(answering(416, headers="X-Error-Code: InvalidRange\r\n"), answering(200)) as script:
        assert box_at(script).get("x", length=9).content == b""


def test_another_s3_server_is_named_as_the_cause():
    refusal = answering(400, b"<Error><Message>Unsupported</Message></Error>")
    with (
        scripted(refusal) as script,
        pytest.raises(trilith.Refused, match="400: Unsupported; this seems to be another"),
    ):
        box_at(script).get("x")


def test_a_wrong_checksum_is_raised_before_the_last_bytes_are_read():
    with scripted(answering(200, b"hallo", headers=DIGEST)) as script, pytest.raises(trilith.Corrupt):
        box_at(script).open("x")


def test_a_write_whose_response_breaks_off_is_retried_under_the_same_key():
    with scripted(breaking_off(), answering(200, b"{}")) as script:
        box_at(script).delete("x")
    assert script.seen[0].header("Idempotency-Key") == script.seen[1].header("Idempotency-Key") != ""


def test_a_write_is_not_retried_once_the_cluster_may_have_forgotten_its_result(monkeypatch):
    monkeypatch.setattr(http, "time", SimpleNamespace(monotonic=count(step=60).__next__))
    with scripted(breaking_off(), answering(200, b"{}")) as script:
        with pytest.raises(trilith.OutcomeUnknown):
            box_at(script).delete("x")
        box_at(script).delete("y")
    assert [seen.target[-1] for seen in script.seen] == ["x", "y"]


@pytest.mark.parametrize("retries", [0, 9])
def test_the_retries_of_the_client_govern_the_transfers_of_files(tmp_path, monkeypatch, retries):
    monkeypatch.setattr(multipart, "LARGE_BYTES", 0)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    (file := tmp_path / "x").write_text("x")
    begun = [
        answering(403, headers="Connection: close\r\n"),
        answering(200, b'{"bucket": "box", "key": "x", "upload_id": "1", "created": "2026-01-01T00:00:00Z"}'),
    ]
    busy = [answering(503, headers="X-Error-Code: NoQuorum\r\n")] * (retries + 1)
    with scripted(*begun, *busy, *[breaking_off()] * (retries + 1)) as script:
        box = trilith.Client(script.endpoint, access_key="AK", secret_key="SK", retries=retries).bucket("box")
        with raises_code(trilith.Unavailable, "NoQuorum"):
            box.put("x", file)
        with raises_code(trilith.Unavailable, "BrokenBody"):
            box.download("x", file)
    assert ["/objects/" in seen.target for seen in script.seen[2:]] == [False] * len(busy) + [True] * len(busy)


def test_an_empty_key_does_not_share_the_entire_bucket():
    with scripted() as script, raises_code(trilith.Refused, "InvalidKey"):
        box_at(script).share("")


def test_a_check_needs_a_condition():
    with scripted() as script, pytest.raises(ValueError, match="if_match"), box_at(script).transaction() as change:
        change.check("x")


@pytest.mark.parametrize(
    ("key", "file", "headers", "expected"),
    [
        ("a.html", "tmp123", None, "text/html"),
        ("a", "cat.png", None, "image/png"),
        ("a.html", "cat.png", {"content-type": "text/plain"}, "text/plain"),
    ],
)
def test_a_file_gets_the_type_of_its_key_or_else_of_its_name(tmp_path, key, file, headers, expected):
    (tmp_path / file).write_text("x")
    with scripted(answering(200, WRITTEN)) as script:
        box_at(script).put(key, tmp_path / file, headers=headers)
    assert script.seen[0].header("Content-Type") == expected


def test_a_copy_can_request_encryption():
    with scripted(answering(200, WRITTEN)) as script:
        box_at(script).copy("a", "b", headers={"x-amz-server-side-encryption": "AES256"})
    assert script.seen[0].header("x-amz-server-side-encryption") == "AES256"


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_file_that_reports_no_size_is_not_stored_empty():
    file = Path("/proc/version")
    with scripted(answering(200, WRITTEN)) as script:
        box_at(script).put("x", file)
    assert int(script.seen[0].header("Content-Length")) >= len(file.read_bytes())
    client = http.HttpClient(ConnectionSettings(script.endpoint, "AK", "SK"))
    with client, raises_code(trilith.Refused, "NotAFile"):
        objects.put_file(client, file, Name("box", "x"), NoMeter(), {})
