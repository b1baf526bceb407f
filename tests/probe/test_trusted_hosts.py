"""Hosts in network namespaces that joined at level 2: the registry starts while one is down, each host can do
everything, changes reach all hosts, and the first host is locked out after its replacement."""

import json
import os
import subprocess
import sys

import pytest

from cluster.config import FILE_NAME, load
from cluster.identity import make_node_certificate, read_cluster_keys, read_credentials, self_signed
from cluster.process import read_pid
from tests.patience import be_patient
from tests.polling import block_until
from tests.probe.hosts import Hosts
from tests.probe.namespaces import NEEDED, address_of, command_line, connected_hosts, name_of, trilith
from tests.seeded import random_bytes

pytestmark = [pytest.mark.probe, pytest.mark.long, NEEDED]

INIT_AT_LEVEL_2 = """
import sys
from cluster.local import create
create.FOUNDING_LEVEL = 2
from api.cli.main import main
main(sys.argv[1:])
"""

CONNECT = """
import sys, trio
from pathlib import Path
from cluster.config import address
from cluster.errors import TrilithError
from cluster.identity import tls_identity
from cluster.rpc.handshake import connect
folder, cluster_id, name, place, service, peer = sys.argv[1:]
try:
    trio.run(connect, address(place), service, "mux", peer, tls_identity(Path(folder), cluster_id, name), 60)
except TrilithError as error:
    print(error.code)
"""
"""A program that connects to a node with the keys in a folder, and prints the error code if it is refused."""


@pytest.fixture(scope="module")
def hosts(short_folder):
    with connected_hosts(4):
        made = Hosts(short_folder)
        try:
            python(1, INIT_AT_LEVEL_2, "init", str(made.folders[1]), "--listen", address_of(1))
            be_patient(made.folders[1])
            up(made, 1)
            with made.invitation("--hosts", "2") as token:
                made.join(token, 2, 3)
            yield made
        finally:
            for host in (1, 2, 3, 4):
                if made.folders[host].exists():
                    trilith(host, "down", str(made.folders[host]), check=False)


def python(host, program, *arguments):
    line = ["ip", "netns", "exec", name_of(host), sys.executable, "-P", "-c", program, *arguments]
    return subprocess.run(line, capture_output=True, text=True, check=True).stdout.strip()


def up(hosts, host):
    trilith(host, "up", str(hosts.folders[host]), "--detach")


def down(hosts, host):
    trilith(host, "down", str(hosts.folders[host]))


def notes(hosts, host):
    return "\n".join(one["text"] for one in hosts.status(host).get("findings", [{"text": "no status"}]))


def shared(folder):
    keys = read_credentials(folder / "credentials.json"), read_cluster_keys(folder / "cluster.key")
    return *keys, load(folder / FILE_NAME).s3.region, (folder / "tls/public.pem").exists()


def test_the_register_starts_while_a_host_is_down_and_each_host_gets_the_key_of_the_ca(hosts):
    assert "not locked out below feature level 3" in notes(hosts, 2)
    refused = trilith(2, "cluster-key", "rotate", "--dir", str(hosts.folders[2]), check=False)
    assert f"OtherHosts: other hosts ({address_of(1)}, {address_of(3)})" in refused.stderr
    disk = load(hosts.folders[3] / FILE_NAME).chunkd[0].name
    hosts.run(3, "node", "stop", disk, "--force")  # the level needs all members
    hosts.run(2, "level", "--raise")
    down(hosts, 3)
    block_until(lambda: notes(hosts, 1), lambda found: "not locked out until the keys of" in found and disk in found)
    up(hosts, 3)
    hosts.wait_ok(3)
    block_until(lambda: notes(hosts, 3), lambda found: "locked out" not in found and "not received" not in found)
    assert len({(hosts.folders[host] / "tls/ca.key").read_bytes() for host in (1, 2, 3)}) == 1

    hosts.run(3, "node", "cert", disk, "--renew")
    hosts.run(3, "node", "add", "--directory", str(hosts.folders[3] / "second"))
    hosts.wait_ok(1)


def test_the_first_host_is_replaced_and_locked_out_and_changes_reach_all_others(hosts, tmp_path):
    first, data = hosts.folders[1], tmp_path / "data"
    data.write_bytes(random_bytes(300_000))
    hosts.run(1, "put", str(data), "default/kept")
    user = json.loads(hosts.run(1, "user", "add", "app", "--bucket", "default", "--rights", "read", "--json"))
    hosts.lose(1)
    line = command_line(2, "node", "invite", "--replace", address_of(1), "--dir", str(hosts.folders[2]))
    with subprocess.Popen(line, stdout=subprocess.PIPE, text=True) as inviting:
        try:
            hosts.join(inviting.stdout.readline().split()[-2], 4)
            assert inviting.wait(60) == 0
        finally:
            inviting.kill()
    hosts.wait_ok(4)

    config = load(hosts.folders[2] / FILE_NAME)
    member = next(node for node in config.member if address_of(2) in node.listen)
    make_node_certificate(first / "tls", "meta-1", "metaraft", renew=True)
    make_node_certificate(first / "tls", "api-9", "api")
    for name in ("api-1", "meta-1", "api-9"):
        for service, node in (("metaraft", member), ("chunkd", config.chunkd[0])):
            arguments = (str(first / "tls"), config.cluster_id, name, node.listen, service, node.name)
            assert python(1, CONNECT, *arguments) == "LockedOut"

    before = shared(first)
    down(hosts, 3)
    api = next(hosts.folders[2].glob("run/api-*.pid"))
    pid = read_pid(api)
    for name, content in zip(("chain.pem", "key.pem"), self_signed("s3.example.com"), strict=True):
        (tmp_path / name).write_bytes(content)
    rotated = trilith(4, "key", "rotate-root", "--revoke", "--dir", str(hosts.folders[4]))
    assert f"not yet on {address_of(3)}" in rotated.stderr
    hosts.run(2, "cluster-key", "rotate")
    refused = trilith(2, "cluster-key", "remove", "--end-sessions", "--dir", str(hosts.folders[2]), check=False)
    assert f"KeyInUse: {address_of(3)} may still" in refused.stderr
    assert f"{address_of(3)} has not received the present cluster key, root key" in notes(hosts, 2)
    hosts.run(4, "certificate", "set", str(tmp_path / "chain.pem"), str(tmp_path / "key.pem"))
    hosts.run(4, "settings", "set", "s3.region=eu-west-1")
    block_until(lambda: read_pid(api) not in (None, pid))

    up(hosts, 3)
    block_until(lambda: shared(hosts.folders[3]) == shared(hosts.folders[2]) == shared(hosts.folders[4]))
    assert all(old != new for old, new in zip(before, shared(hosts.folders[3]), strict=True))
    hosts.run(3, "cluster-key", "remove", "--end-sessions")
    as_user = {"AWS_ACCESS_KEY_ID": user["access_key"], "AWS_SECRET_ACCESS_KEY": user["secret_key"]}
    get = ("get", "default/kept", str(tmp_path / "read"), "--endpoint", "http://127.0.0.1:9000")
    block_until(lambda: trilith(3, *get, check=False, env=os.environ | as_user), lambda done: not done.returncode)
    assert (tmp_path / "read").read_bytes() == data.read_bytes()
