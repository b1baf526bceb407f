"""Each host can do everything, changes reach all hosts, and the first host is locked out after its replacement."""

import json
from functools import partial

import pytest
import trio

from chaos.sim.machine.programs import call_in_process
from cluster.config import FILE_NAME, load, parse_address
from cluster.errors import TrilithError
from cluster.identity import (
    load_tls_identity,
    make_node_certificate,
    make_self_signed_certificate,
    read_cluster_keys,
    read_credentials,
)
from cluster.rpc.handshake import connect
from tests.driver import join, trilith, wait
from tests.seeded import random_bytes

pytestmark = pytest.mark.simulated


def notes(server):
    found = wait(server.status, lambda found: found["state"] != "silent")
    return "\n".join(line for one in found["findings"] for line in (one["text"], *one.get("details", ())))


def shared(server):
    keys = read_credentials(server.folder / "credentials.json"), read_cluster_keys(server.folder / "cluster.key")
    return *keys, load(server.folder / FILE_NAME).s3.region, (server.folder / "tls/public.pem").exists()


def test_changes_reach_all_hosts_and_the_first_host_is_locked_out_after_its_replacement(site):
    one, two, three, four = site.hosts(4)
    one.form(two, three)
    two.wait_ok()
    use_the_key_of_the_ca(one, two, three)
    one.run("put", data := site.file("data", random_bytes(300_000)), "default/kept")
    user = json.loads(one.run("user", "add", "app", "--bucket", "default", "--permissions", "read", "--json").stdout)
    replace_the_first_host(one, two, four)
    change_all_that_hosts_share(site, one, two, three, four)
    get = ("get", "default/kept", read := site.mode.root / "read", "--endpoint", "http://127.0.0.1:9000")
    wait(lambda: not trilith(*get, server=three, key=(user["access_key"], user["secret_key"]), code=None).returncode)
    assert read.read_bytes() == data.read_bytes()


def use_the_key_of_the_ca(one, two, three):
    """Each host has that key."""
    disk = load(three.folder / FILE_NAME).chunkd[0].name
    wait(lambda: notes(three), lambda found: "locked out" not in found and "not received" not in found)
    files = [server.folder / "tls/ca.key" for server in (one, two, three)]
    wait(lambda: len({file.read_bytes() for file in files}) == 1, retried=(FileNotFoundError,))

    three.run("process", "cert", disk, "--renew")
    three.run("disk", "add", three.folder / "second")
    one.wait_ok()


def replace_the_first_host(one, two, four):
    one.lose()
    with two.invitation("host", "replace", one.address) as token:
        join(token, four)
    four.wait_ok(timeout_s=180)

    config, keys = load(two.folder / FILE_NAME), one.folder / "tls"
    member = next(node for node in config.member if two.address in node.listen)
    make_node_certificate(keys, "meta-1", "metaraft", renew=True)
    make_node_certificate(keys, "api-9", "api")
    for name in ("api-1", "meta-1", "api-9"):
        for service, node in (("metaraft", member), ("chunkd", config.chunkd[0])):
            given = (
                parse_address(node.listen),
                service,
                "mux",
                node.name,
                load_tls_identity(keys, config.cluster_id, name),
                60,
            )
            with pytest.raises(TrilithError) as refused:
                call_in_process(name, one.host, partial(trio.run, connect, *given))
            assert refused.value.code == "LockedOut"


def change_all_that_hosts_share(site, one, two, three, four):
    """The third host is down meanwhile."""
    before, api = shared(one), two.node("api")
    three.down()
    pid = two.pids()[api]
    files = [
        site.file(*pair)
        for pair in zip(("chain.pem", "key.pem"), make_self_signed_certificate("s3.example.com"), strict=True)
    ]
    assert f"not yet on {three.address}" in four.run("key", "rotate-root", "--revoke").stderr
    two.run("cluster-key", "rotate")
    refusal = two.run("cluster-key", "remove", "--end-sessions", code=None).stderr
    assert f"KeyInUse: {three.address} may still encrypt with a previous key; start or remove it first\n" in refusal
    assert f"{three.address} has not received the current cluster key, root key" in notes(two)
    four.run("certificate", "set", *files)
    four.run("settings", "set", "s3.region=eu-west-1")
    wait(lambda: two.pids().get(api) not in (None, pid))

    three.up()
    wait(lambda: shared(three) == shared(two) == shared(four))
    assert all(old != new for old, new in zip(before, shared(three), strict=True))
    three.run("cluster-key", "remove", "--end-sessions")
