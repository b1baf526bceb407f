"""The packets between sites with default settings have no content and no secret, also after an upgrade."""

import json

import pytest

from api.operator.standby.protocol import parse_standby_token
from api.protocols.origin.token import parse_token
from tests.driver import NEEDED, Http
from tests.driver.captures import captured_packets, has_content
from tests.driver.commands import wait
from tests.driver.standbys import add_standby, stored_pair, wait_until_caught_up
from tests.seeded import random_bytes
from tests.stored.releases import RELEASES, copy_program
from trilith._client.settings import ConnectionSettings

pytestmark = [pytest.mark.probe, pytest.mark.real_starts, NEEDED]

SIZE = 500_000


def start_edge(server, token):
    """Start an edge beside the server of a host, and return its command and a client."""
    running = server.begin("edge", "run", f"{server.folder}-edge", "--port=9100", env={"TRILITH_EDGE_TOKEN": token})
    http = Http(ConnectionSettings("http://127.0.0.1:9100", *server.site.key), server)
    wait(lambda: http("GET", "/minio/health/ready", key=False).status == 200, retried=OSError)
    return running, http


def pass_object(edge, standby, path):
    """Write and read an object through the edge, and wait until the standby has it."""
    body = random_bytes(SIZE)
    wait(lambda: edge.s3("PUT", path, body).status == 200)
    assert edge.s3("GET", path).body == body
    wait_until_caught_up(standby)
    return body


def plain_links(server):
    return sorted(one.partition(" is not")[0] for one in server.status()["reasons"] if "is not encrypted" in one)


def secret_of(standby):
    return json.loads((standby.folder / "standby.secret").read_text())["secret"]


def test_a_capture_has_no_content_and_no_secret_before_and_after_a_promotion(site):
    first, second = site.hosts(2)
    first.command = ["server", first.folder, "--console-address=:9001"]
    site.launch(first)
    first.wait_ok()
    wait(lambda: first.run("bucket", "add", "files", code=None).returncode == 0)
    with captured_packets(first, second) as captured:
        tokens = [add_standby(site, first, second)]
        _, edge = start_edge(second, edge_token := first.run("edge", "add", "near").stdout.strip())
        bodies = [pass_object(edge, second, "/files/there")]
        assert plain_links(first) == plain_links(second) == []
        second.run("standby", "promote", "--yes")
        first.running.stop()
        assert second.put("/files/back", body := random_bytes(SIZE))
        tokens.append(add_standby(site, second, first, name="first"))
        wait_until_caught_up(first)
    assert len(captured) > 4 * SIZE
    assert not any(has_content(captured, one) for one in (*bodies, body))
    secrets = [one.secret for one in (*map(parse_standby_token, tokens), parse_token(edge_token))]
    assert not [one for one in (*secrets, secret_of(first), secret_of(second), "HTTP/1.1") if one.encode() in captured]


@pytest.mark.parametrize("last", ["remote", "primary"])
def test_a_plain_link_is_a_problem_until_the_last_site_is_upgraded(site, last):
    primary, remote = stored_pair(site)
    old = primary if last == "primary" else remote
    old.variables = {"PYTHONPATH": str(copy_program(RELEASES[-1].commit, site.mode.root / "release"))}
    site.launch(primary), site.launch(remote)
    wait_until_caught_up(remote)
    running, edge = start_edge(remote, token := primary.run("edge", "add", "near").stdout.strip())
    with captured_packets(primary, remote) as captured:
        body = pass_object(edge, remote, "/photos/before")
    assert has_content(captured, body)
    expected = ["the link of the edge near"] * (old is remote) + ["the link of the standby second"]
    wait(lambda: plain_links(primary if old is remote else remote), expected.__eq__)

    old.running.stop()
    old.variables = {}
    site.launch(old)
    if old is remote:
        running.stop()
        start_edge(remote, token)
    wait_until_caught_up(remote)
    wait(lambda: plain_links(primary) == plain_links(remote) == [])
    with captured_packets(primary, remote) as captured:
        body = pass_object(edge, remote, "/photos/after")
    assert len(captured) > 3 * SIZE
    assert not has_content(captured, body)
    assert b"HTTP/1.1" not in captured
