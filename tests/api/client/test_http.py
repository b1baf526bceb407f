"""The commands' HTTP client and a server that refuses requests, closes connections and sends invalid responses."""

import io
import socket
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from urllib.parse import unquote_to_bytes

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.client.endpoint import advice_for_unresponsive_cluster
from api.protocols.rest.headers import parse_copy_source_header as parsed_copy_source
from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.identity import make_ca, make_node_certificate
from cluster.limits import Limits
from tests.api.client.certificates import plain_certificates
from tests.api.client.http_script import (
    Script,
    Seen,
    Step,
    answering,
    error,
    hanging_up,
    listening_on,
    read_body,
    scripted,
)
from tests.api.client.scripted_client import client_for
from tests.api.protocols.rest.routing import route_of
from tests.api.refusals import raises_code
from trilith._client.http import ATTEMPTS, HttpClient, UploadSource, decode
from trilith._client.names import Name
from trilith._client.paths import bucket_path, copy_headers, object_path
from trilith._client.settings import ConnectionSettings

KEYS = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), min_size=1, max_size=60)


def body_of(data: bytes) -> Callable[[], UploadSource]:
    return lambda: io.BytesIO(data)


def put(client: HttpClient, data: bytes = b"abc") -> int:
    return client.call("PUT", "/objects/x", body=body_of(data), size=len(data)).status


def test_a_refused_request_is_retried_with_the_same_idempotency_key() -> None:
    pauses: list[float] = []
    busy = [answering(503, error("SlowDown"), headers=f"Retry-After: {seconds}\r\n") for seconds in (2, 3600)]
    with client_for(*busy, answering(201), pause=pauses.append) as (script, client):
        assert put(client) == 201
    assert [seen.body for seen in script.seen] == [b"abc"] * 3
    assert len({seen.header("Idempotency-Key") for seen in script.seen}) == 1
    assert script.seen[0].header("Idempotency-Key") != ""
    assert script.seen[0].signed_with == "AK:SK"
    assert pauses == [2, 10], "a pause is limited"


def test_the_number_of_attempts_is_limited() -> None:
    steps = [answering(503, error("NoQuorum"))] * ATTEMPTS
    with client_for(*steps) as (script, client), pytest.raises(Unavailable, match="told so") as raised:
        put(client)
    assert len(script.seen) == ATTEMPTS
    assert raised.value.detail == {"status": "503", "request_id": "r1"}


@pytest.mark.parametrize("first", [hanging_up, answering(503, error("OutcomeUnknown"))])
def test_a_request_with_unknown_outcome_is_retried_with_the_same_idempotency_key(first: Step) -> None:
    with client_for(first, answering(200)) as (script, client):
        assert put(client) == 200
    assert script.seen[0].header("Idempotency-Key") == script.seen[1].header("Idempotency-Key")


def test_a_write_that_may_have_happened_has_an_unknown_outcome() -> None:
    with client_for(hanging_up) as (_, client), pytest.raises(OutcomeUnknown):  # and no server for the next attempt
        put(client)


@pytest.mark.parametrize(
    ("status", "code"),
    [(404, "NoSuchBucket"), (412, "PreconditionFailed"), (409, "Conflict"), (400, "BadDigest"), (403, "AccessDenied")],
)
def test_a_refusal_after_an_unknown_outcome_leaves_it_unknown(status: int, code: str) -> None:
    with (
        client_for(hanging_up, answering(status, error(code))) as (_, client),
        pytest.raises(OutcomeUnknown, match="earlier attempt") as raised,
    ):
        put(client)
    assert raised.value.code == code


def test_a_read_has_no_unknown_outcome() -> None:
    steps = hanging_up, answering(404, error("NoSuchKey"))
    with client_for(*steps) as (_, client), raises_code(Refused, "NoSuchKey"):
        client.call("GET", "/objects/x")
    with client_for(hanging_up) as (_, client), pytest.raises(Unavailable) as unavailable:
        client.call("GET", "/objects/x", repeatable=False)
    assert unavailable.value.code == "ConnectionLost"


def test_a_response_of_full_disks_is_not_retried() -> None:
    with client_for(answering(507, error("NoSpace"))) as (script, client), pytest.raises(Unavailable):
        put(client)
    assert len(script.seen) == 1


def test_the_number_of_attempts_can_be_raised() -> None:
    steps = [*[answering(503, error("NoQuorum"))] * ATTEMPTS, answering(200)]
    with scripted(*steps) as script:
        access = ConnectionSettings(script.endpoint, "AK", "SK")
        with HttpClient(access, timeout_s=60, attempts=ATTEMPTS + 1, pause=lambda _: None) as client:
            assert put(client) == 200


@pytest.mark.parametrize("secure", [False, True])
def test_a_request_can_be_interrupted_by_another_thread(tmp_path: Path, secure: bool) -> None:
    waiting: list[HttpClient] = []
    context, certificate = server_context(tmp_path, "c") if secure else (None, None)

    def interrupt(sock: socket.socket, seen: Seen) -> None:
        read_body(sock, seen)
        waiting[0].interrupt()
        listening_on(sock, seen)  # ends when the client closes the connection

    with scripted(interrupt, tls=context) as script:
        endpoint = f"https://127.0.0.1:{script.port}" if secure else script.endpoint
        client = HttpClient(ConnectionSettings(endpoint, "AK", "SK", certificate=certificate))
        waiting.append(client)
        with pytest.raises(OutcomeUnknown):
            client.call("PUT", "/objects/x", body=body_of(b"abc"), size=3, repeatable=False)
        client.interrupt()  # without a request in progress


def test_an_interrupted_client_sends_no_later_request() -> None:
    with scripted(answering(200)) as script:
        access = ConnectionSettings(script.endpoint, "AK", "SK")
        with HttpClient(access, pause=lambda _: None) as client:
            client.interrupt()
            with pytest.raises(Unavailable, match="interrupted"):
                put(client)
        with HttpClient(access) as client:
            assert put(client) == 200


def test_an_early_refusal_stops_the_upload_of_the_body() -> None:
    read = 0

    class Endless:
        def read(self, size: int, /) -> bytes:
            nonlocal read
            read += size
            return bytes(size)

    size = 10**12
    refusing = answering(413, error("EntityTooLarge"), read=False)
    with client_for(refusing) as (_, client), raises_code(Refused, "EntityTooLarge"):
        client.call("PUT", "/objects/x", body=Endless, size=size)
    assert read < size / 1000


def test_a_request_whose_body_was_not_sent_completely_did_not_happen() -> None:
    def close_during_the_body(sock: socket.socket, seen: Seen) -> None:
        seen.body = sock.recv(10)

    with client_for(close_during_the_body) as (_, client), pytest.raises(Unavailable) as raised:
        client.call("PUT", "/objects/x", body=lambda: io.BytesIO(bytes(64 * 1024 * 1024)), size=64 * 1024 * 1024)
    assert raised.value.code in ("ConnectionLost", "CannotConnect")


@pytest.mark.parametrize(
    ("method", "answer", "kind", "code"),
    [
        ("GET", answering(500, error("InternalError")), Unavailable, "InternalError"),
        ("PUT", answering(500, error("InternalError")), OutcomeUnknown, "InternalError"),
        ("GET", answering(500, error("NoGoodCopy")), Corrupt, "NoGoodCopy"),
        ("PUT", answering(503, error("SlowDown")), Unavailable, "SlowDown"),
        ("PUT", answering(502, b"<html>"), OutcomeUnknown, "Http502"),
        ("GET", answering(504), Unavailable, "Http504"),
        ("GET", answering(404, b"<html>not here"), Refused, "NotFound"),
        ("GET", answering(401, b"\xff"), Refused, "Unauthorized"),
        ("GET", answering(400, b"[1]"), Refused, "Http400"),
        ("PUT", answering(301, headers="Location: http://elsewhere.invalid/\r\n"), Refused, "Http301"),
        ("GET", answering(403, b"cut", length=100), Refused, "AccessDenied"),
        ("PUT", answering(503, b"<Error/>", headers="X-Error-Code: SlowDown\r\n"), Unavailable, "SlowDown"),
    ],
)
def test_each_error_response_is_one_of_the_four_kinds(
    method: str, answer: Step, kind: type[TrilithError], code: str
) -> None:
    with client_for(answer) as (script, client), pytest.raises(kind) as raised:
        client.call(method, "/objects/x", repeatable=False)
    assert raised.value.code == code
    assert len(script.seen) == 1


def test_the_error_page_of_a_proxy_is_reduced_to_its_title() -> None:
    page = answering(502, b"<html>\r\n<head><title>502 Bad Gateway</title></head>\r\n<body>")
    with client_for(page) as (_, client), pytest.raises(Unavailable, match="502: 502 Bad Gateway; a proxy has"):
        client.call("GET", "/objects/x", repeatable=False)


def test_a_response_can_have_as_many_headers_as_an_object_has_metadata() -> None:
    headers = "".join(f"x-amz-meta-{number}: a\r\n" for number in range(Limits().request_headers_max))
    with client_for(answering(200, headers=headers)) as (_, client):
        assert client.call("GET", "/objects/x").headers["x-amz-meta-1000"] == "a"


def incomplete_chunks(sock: socket.socket, seen: Seen) -> None:
    sock.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\nff\r\nnot all")


@pytest.mark.parametrize("step", [answering(200, b"hello", length=10), incomplete_chunks])
def test_an_incomplete_response_body_is_an_error(step: Step) -> None:
    with client_for(step) as (_, client), raises_code(Unavailable, "BrokenBody"):
        client.call("GET", "/objects/x").body()
    with client_for(step) as (_, client), raises_code(OutcomeUnknown, "ConnectionLost"):
        client.call("DELETE", "/objects/x").body()


def test_a_body_of_unknown_size_is_sent_completely() -> None:
    data = bytes(range(256)) * 10_000
    with client_for(answering(201)) as (script, client):
        client.call("PUT", "/objects/x", body=body_of(data))
    assert script.seen[0].body == data


def test_an_empty_body_has_a_content_length() -> None:
    with client_for(answering(201), answering(200), answering(204)) as (script, client):
        assert put(client, b"") == 201
        client.call("PUT", "/buckets/b")
        client.call("DELETE", "/buckets/b")
    assert [seen.header("Content-Length") for seen in script.seen] == ["0", "0", ""]


def test_a_file_that_shrinks_or_cannot_be_read_is_refused_without_a_retry() -> None:
    class Unreadable:
        def read(self, size: int, /) -> bytes:
            raise OSError(5, "Input/output error")

    for source, size, code in ((body_of(b"ab"), 3, "FileChanged"), (Unreadable, 3, "CannotRead")):
        with client_for(listening_on) as (script, client), raises_code(Refused, code):
            client.call("PUT", "/objects/x", body=source, size=size)
        assert len(script.seen) == 1


def test_an_invalid_header_is_refused_before_anything_is_sent() -> None:
    with HttpClient(ConnectionSettings("http://127.0.0.1:1", "AK", "SK")) as client:
        for value in ("a\nInjected: b", "ü"):
            with pytest.raises(Refused, match="Content-Type"):
                client.call("PUT", "/objects/x", headers={"Content-Type": value})


def test_a_response_of_another_type_is_corrupt() -> None:
    for body in (b"not JSON", b'{"a": 1}', b"\xff\xfe"):
        with client_for(answering(200, body)) as (_, client), pytest.raises(Corrupt):
            decode(client.call("GET", "/buckets"), list[str])


def server_context(folder: Path, cluster: str) -> tuple[ssl.SSLContext, bytes]:
    make_ca(folder, cluster)
    make_node_certificate(folder, "api-1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "api-1.pem", folder / "api-1.key")
    return context, ssl.PEM_cert_to_DER_cert((folder / "api-1.pem").read_text())


def test_a_local_cluster_is_identified_by_its_exact_certificate(tmp_path: Path) -> None:
    context, certificate = server_context(tmp_path / "ours", "c")
    other, _ = server_context(tmp_path / "other", "c")

    def client(script: Script) -> HttpClient:
        return HttpClient(ConnectionSettings(f"https://127.0.0.1:{script.port}", "AK", "SK", certificate=certificate))

    with scripted(answering(200, b"hello"), tls=context) as script, client(script) as connected:
        assert connected.call("GET", "/x").body() == b"hello"
    with (
        scripted(answering(200), tls=other) as script,
        client(script) as refusing,
        raises_code(Refused, "WrongCertificate"),
    ):
        refusing.call("GET", "/x")
    assert script.seen == []  # no key was sent


def test_a_certificate_without_key_identifiers_is_accepted_as_curl_does(tmp_path: Path) -> None:
    context, ca_cert = plain_certificates(tmp_path)
    with scripted(answering(200, b"hello"), tls=context) as script:
        access = ConnectionSettings(f"https://localhost:{script.port}", "AK", "SK", ca_file=str(ca_cert))
        with HttpClient(access) as client:
            assert client.call("GET", "/x").body() == b"hello"


@given(KEYS)
def test_every_key_is_unchanged_by_its_path_and_copy_header(key: str) -> None:
    path = object_path(Name("box", key)).encode()
    view, bucket, raw_key = route_of(path)
    assert (view, bucket, unquote_to_bytes(raw_key).decode()) == ("get_object", "box", key)
    assert parsed_copy_source(copy_headers(Name("box", key))["X-Copy-Source"]) == ("box", key)


@pytest.mark.parametrize(
    "key", ["a/objects/b", "objects/", "buckets/x/objects/y", "/", "//a", "..", "a%2Fb", "a?b#c+d"]
)
def test_keys_that_look_like_paths_are_unchanged_too(key: str) -> None:
    assert parsed_copy_source(copy_headers(Name("box", key))["X-Copy-Source"]) == ("box", key)
    assert unquote_to_bytes(route_of(object_path(Name("box", key)).encode())[2]).decode() == key


def test_a_bucket_is_one_segment_of_the_path() -> None:
    assert bucket_path("a/objects/b") == "/buckets/a%2Fobjects%2Fb"


def test_an_endpoint_of_the_environment_gets_the_key_only_if_it_is_trilith() -> None:
    with scripted(answering(403, b"<Error/>")) as script:
        client = HttpClient(ConnectionSettings(script.endpoint, "AK", "SK", confirmed=False))
        with client, pytest.raises(Refused, match="the key was not sent") as raised:
            client.call("GET", "/buckets")
    assert raised.value.code == "NotTrilith"
    ours = answering(403, headers="X-Error-Code: AccessDenied\r\nConnection: close\r\n")
    with scripted(ours, answering(200)) as script:
        with HttpClient(ConnectionSettings(script.endpoint, "AK", "SK", confirmed=False)) as client:
            assert client.call("GET", "/buckets").status == 200
        assert [seen.signed_with for seen in script.seen] == ["", "AK:SK"]


def test_a_local_cluster_that_cannot_be_reached_names_its_start(tmp_path: Path) -> None:
    with scripted(answering(200)) as script, HttpClient(ConnectionSettings(script.endpoint, "AK", "SK")) as client:
        client.call("GET", "/buckets")
    advice = partial(advice_for_unresponsive_cluster, tmp_path / "a b")
    gone = ConnectionSettings(script.endpoint, "AK", "SK", advice_if_unreachable=advice)
    with HttpClient(gone, attempts=1) as client, pytest.raises(Unavailable, match=r"`trilith up '.*/a b'` starts"):
        client.call("GET", "/buckets")


def test_a_client_that_is_closed_while_it_connects_leaves_no_socket_open(monkeypatch):
    def connect_after_close(*_arguments):
        client.close()
        made.append(socket.socket())
        return made[-1]

    made, client = [], HttpClient(ConnectionSettings("http://127.0.0.1:1", "AK", "SK"), pause=lambda _seconds: None)
    monkeypatch.setattr(socket, "create_connection", connect_after_close)
    with pytest.raises(Unavailable):
        put(client)
    assert {one.fileno() for one in made} == {-1}
