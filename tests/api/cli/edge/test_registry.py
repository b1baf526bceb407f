"""`trilith edge add`, `list` and `remove` on a served cluster."""

import subprocess

import pytest
import trio
from msgspec.structs import replace

from api.protocols.origin.addresses import (
    ObjectPortListener,
    certificate_for_edge_to_trust,
    default_origin_urls,
    origin_urls_for_token,
    public_listener,
)
from api.protocols.origin.edge_status import SILENT_AFTER_S, describe_edges
from api.protocols.origin.registry import EdgeRegistry
from api.protocols.origin.token import parse_token
from cluster.config import FILE_NAME, S3Config, dump
from cluster.errors import Refused
from cluster.local.public import CA_CERTIFICATE, add_certificate_names
from metaraft.protocol.commands.edges import Edge, EdgeReport
from metaraft.protocol.queries.edges import EdgesFound, ListEdges
from tests.api.core.events.notifications.site import running_site
from tests.api.refusals import refusal
from tests.api.whole_cluster import make_config


@pytest.mark.slow
async def test_a_token_works_until_its_edge_is_removed():
    async with running_site(steward=False) as site:
        meta, deadline = site.cluster.apps.meta, trio.current_time() + 120
        register = EdgeRegistry(meta, 60)
        added = await site.trilith("edge", "add", "lisbon")
        token = parse_token(added.stdout)
        origin = f"http://127.0.0.1:{site.cluster.apps.process.ports['object']}"
        assert (token.origins, "only an edge on this machine" in added.stderr) == ((origin,), True)
        assert token.secret not in repr(await meta.read(ListEdges(), deadline=deadline))
        assert await register.authenticate(token.credential, deadline) == "lisbon"
        for wrong in ("", "lisbon", "lisbon:", f"{token.credential}x", f"other:{token.secret}"):
            await refusal("InvalidEdgeToken", register.authenticate(wrong, deadline, fresh=False))
        assert "never" in (await site.trilith("edge", "list")).stdout

        for hits in (3, 4):  # the second report comes too soon
            await register.store_edge_report("lisbon", EdgeReport(hits=hits, misses=1), deadline)
            register._reported_at["lisbon"] = deadline
        assert "75.0%" in (await site.trilith("edge", "ls")).stdout
        operator = site.cluster.apps.operator
        assert "1 edge, 1 up, hit rate 75%" in (await site.cluster.call("GET", "/status", app=operator)).json["notes"]
        metrics = await site.cluster.call("GET", "/metrics", app=operator)
        assert b'trilith_edges_hits_total{edge="lisbon"} 3.0' in metrics.body

        for words in (("lisbon",), ("a b",), ("x", "--origin", "ftp://x"), ("x", "--origin", "http://x/path")):
            await site.trilith("edge", "add", *words, code=1)
        await site.trilith("edge", "remove", "lisbon")
        await site.trilith("edge", "remove", "lisbon", code=3)
        again = parse_token((await site.json("edge", "add", "lisbon", "--origin", "https://s3.example.com/"))["token"])
        assert again.origins == ("https://s3.example.com",)
        await site.cluster.get("/objects/any")
        await refusal("InvalidEdgeToken", register.authenticate(token.credential, deadline, fresh=False))
    for text in ("", "secret", added.stdout[:-20], f"x{added.stdout}"):
        with pytest.raises(Refused, match="not a complete edge token"):
            parse_token(text)


def test_an_edge_without_recent_reports_is_silent():
    facts = describe_edges(EdgesFound((Edge("a", b"", 0, 0, EdgeReport()),), 1, int(SILENT_AFTER_S * 1000)))
    assert [one.state for one in facts] == ["silent"]


def test_the_origins_are_the_hosts_or_the_names_of_the_certificate(tmp_path):
    chain, hosts = tmp_path / "both.pem", ["10.0.0.1", "", "fd00::2", "10.0.0.1"]
    assert default_origin_urls(ObjectPortListener("::", 80, None), hosts) == (
        "http://10.0.0.1:80",
        "http://[fd00::2]:80",
    )
    assert default_origin_urls(ObjectPortListener("127.0.0.1", 80, None), hosts) == ("http://127.0.0.1:80",)
    assert default_origin_urls(ObjectPortListener("10.0.0.7", 80, None), [""]) == ("http://10.0.0.7:80",)
    options = "-x509 -newkey ed25519 -noenc -subj /CN=x -keyout both.pem -out both.pem -addext"
    names = "subjectAltName=DNS:s3.example.com,DNS:*.s3.example.com,IP:10.0.0.9"
    subprocess.run(["openssl", "req", *options.split(), names], cwd=tmp_path, check=True, capture_output=True)
    assert default_origin_urls(ObjectPortListener("::", 1, chain), hosts) == (
        "https://s3.example.com:1",
        "https://10.0.0.9:1",
    )
    assert default_origin_urls(ObjectPortListener("::", 1, chain), ["10.0.0.9", *hosts]) == ("https://10.0.0.9:1",)
    assert ("PRIVATE" in chain.read_text(), "PRIVATE" in certificate_for_edge_to_trust(chain)) == (True, False)


def test_a_token_leads_to_the_public_port_and_trusts_the_ca_of_the_cluster(tmp_path):
    config = make_config(tmp_path, s3=S3Config(public_listen="0.0.0.0"))
    (folder := config.path(config.identity.tls)).mkdir(mode=0o700)
    add_certificate_names(folder, ["10.0.0.1"])
    listener = public_listener(config, "api-1", 9000)
    assert default_origin_urls(listener, ["10.0.0.1"]) == ("https://10.0.0.1:9000",)
    assert certificate_for_edge_to_trust(listener.ca_certificate) == (folder / CA_CERTIFICATE).read_text()


@pytest.mark.parametrize(
    ("url", "is_fixed"),
    [("", False), ("https://10.0.0.1:9000/", False), ("https://10.0.0.1", True), ("https://s3.example.com:9000", True)],
)
def test_a_public_url_that_is_one_host_does_not_tie_an_edge_to_that_host(tmp_path, url, is_fixed):
    started, hosts = make_config(tmp_path), ["10.0.0.1", "10.0.0.2"]
    opened = replace(started, s3=S3Config(public_url=url, public_listen="0.0.0.0"))
    started.path(FILE_NAME).write_text(dump(opened))
    (folder := started.path(started.identity.tls)).mkdir(mode=0o700)
    add_certificate_names(folder, ["s3.example.com", *hosts])
    expected = (url,) if is_fixed else ("https://10.0.0.1:9000", "https://10.0.0.2:9000")
    assert origin_urls_for_token(public_listener(started, "api-1", 9000), hosts) == (expected, is_fixed)
