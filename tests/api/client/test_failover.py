"""A client with several endpoints, or with several addresses for one name."""

import io
import socket

import pytest

from cluster.errors import OutcomeUnknown, Refused, Unavailable
from tests.api.client.http_script import answering, error, hanging_up, scripted
from trilith._client import failover
from trilith._client.failover import Server, connect_to_first_available_server
from trilith._client.http import ATTEMPTS, HttpClient
from trilith._client.settings import ConnectionSettings, require_endpoints


@pytest.fixture(autouse=True)
def no_earlier_failures(monkeypatch):
    monkeypatch.setattr(failover, "_failed_at", {})


@pytest.fixture
def down():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{bound.getsockname()[1]}"


def client_of(first, *others, **more):
    return HttpClient(ConnectionSettings(first, "AK", "SK", fallbacks=others, **more), pause=lambda _seconds: None)


def put(client, **options):
    return client.call("PUT", "/objects/x", body=lambda: io.BytesIO(b"abc"), size=3, **options).status


def test_a_request_that_cannot_be_repeated_skips_a_host_that_is_down(down):
    with scripted(answering(201)) as second, client_of(down, second.endpoint) as client:
        assert put(client, repeatable=False) == 201
    assert client.endpoint == second.endpoint == f"http://{second.seen[0].header('Host')}"


@pytest.mark.parametrize("failure", [hanging_up, answering(503, error("NoQuorum"))])
def test_a_write_goes_to_the_next_host_with_the_same_idempotency_key(failure):
    with scripted(failure, answering(200)) as first, scripted(answering(201), answering(201)) as second:
        for _ in range(2):  # the second client avoids the first host, which still accepts connections
            with client_of(first.endpoint, second.endpoint) as client:
                assert put(client) == 201
        with client_of(first.endpoint) as client:
            assert put(client) == 200
    assert first.seen[0].header("Idempotency-Key") == second.seen[0].header("Idempotency-Key") != ""


@pytest.mark.parametrize("lacking", ["repeatable", "idempotent"])
def test_a_request_that_cannot_be_repeated_reaches_one_host(lacking):
    with scripted(hanging_up) as first, scripted(answering(200)) as second:
        with client_of(first.endpoint, second.endpoint) as client:
            with pytest.raises(OutcomeUnknown):
                put(client, **{lacking: False})
            client.call("GET", "/buckets")
        assert [seen.target for seen in second.seen] == ["/buckets"]


def test_only_an_upload_with_a_retry_ahead_gives_up_on_a_host_that_holds_it_back(down):
    def body():
        limits_ms.append(client._connection.sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT))
        return io.BytesIO(b"abc")

    limits_ms = []
    with scripted(hanging_up, answering(201), answering(201)) as host:
        for repeatable in (True, False):
            with client_of(host.endpoint, down) as client:
                client.call("PUT", "/objects/x", body=body, size=3, repeatable=repeatable)
    assert limits_ms == [1000 * failover.LOST_HOST_TIMEOUT_S, 0, 0]


def test_a_presigned_request_keeps_the_host_that_it_has_signed(down):
    with scripted(answering(200)) as second, client_of(down, second.endpoint) as client:
        put(client, presigned=True)
    assert f"http://{second.seen[0].header('Host')}" == down


def test_each_endpoint_of_the_environment_is_checked_before_it_gets_the_key():
    ours = answering(403, headers="X-Error-Code: AccessDenied\r\nConnection: close\r\n")
    with scripted(ours, hanging_up) as first, scripted(answering(403)) as second:
        client = client_of(first.endpoint, second.endpoint, confirmed=False)
        with client, pytest.raises(Refused, match="the key was not sent"):
            client.call("GET", "/buckets")
    assert second.seen[0].header("Authorization") == ""


def test_the_error_names_all_endpoints(down):
    other = down.replace("127.0.0.1", "localhost")
    with client_of(down, other) as client, pytest.raises(Unavailable, match=f"{down}, {other} cannot be reached"):
        put(client)


def test_each_address_gets_a_short_wait_before_any_gets_a_long_one(monkeypatch):
    def connect(server, timeout_s):
        tried.append((server.address, timeout_s))
        if server.address == "refusing":
            raise ConnectionRefusedError
        if server.address == "silent" or timeout_s < 10:
            raise TimeoutError
        return socket.socket()

    tried, found = [], [(0, 0, 0, "", (address, 1)) for address in ("silent", "refusing", "slow")]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_arguments, **_options: found)
    with connect_to_first_available_server([Server("http://name:1", "name", 1)], connect, 90)[1] as connected:
        assert connected.gettimeout() == 90
    assert tried == [("silent", 2), ("refusing", 2), ("slow", 2), ("silent", 30), ("slow", 30)]


@pytest.mark.parametrize(("host", "attempts"), [("127.0.0.1", ATTEMPTS), ("10.0.0.10", ATTEMPTS + 1)])
def test_a_floating_address_gets_time_to_move(host, attempts):
    refusal = Unavailable("CannotConnect", "refused")
    refusal.__cause__ = ConnectionRefusedError()
    assert client_of(f"https://{host}").max_attempts_for(refusal) == attempts


def test_a_list_of_endpoints_has_one_scheme():
    assert require_endpoints("https://a:1/, https://b,https://a:1") == ["https://a:1", "https://b"]
    for text in ("https://a,http://b", "https://a,", "https://a,b"):
        with pytest.raises(Refused, match="endpoint"):
            require_endpoints(text)
