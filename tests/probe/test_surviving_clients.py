"""Three hosts under one name, and clients on a fourth machine, with the recipes of docs/run/hosts.md."""

import os
import re
import shutil
import signal
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from chaos.harness.namespaces import host_address, namespace_name, run_ip_command
from tests.clients.environments import debian, environment, program
from tests.driver import NEEDED, Site, join, wait
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

ROOT = Path(__file__).parents[2]
SETTINGS = dict(re.findall(r"\| (boto3|rclone) \| `(.*)` \|", (ROOT / "docs/run/hosts.md").read_text()))
URL, NAME = re.search(r"--public-url (https://([\w.]+):9000)", (ROOT / "docs/run/hosts.md").read_text()).groups()
FLOATING = host_address(10)

BOTO3 = f"""
import boto3, itertools, pathlib, time
from botocore.config import Config
s3, data = boto3.client("s3", config={SETTINGS["boto3"]}), pathlib.Path("data").read_bytes()
for number in itertools.count():
    s3.put_object(Bucket="default", Key="boto3", Body=data + b"%d" % number)
    assert s3.head_object(Bucket="default", Key="boto3")["ContentLength"] == len(data + b"%d" % number)
    print(flush=True)
    time.sleep(0.05)
"""
"""One client with open connections. The commands below connect again each time."""

RCLONE = f"env -u AWS_CA_BUNDLE rclone -q --ca-cert $AWS_CA_BUNDLE {SETTINGS['rclone']} copyto --ignore-times"
TRILITH = f"{sys.executable} -P -m api.cli.main"
ROUNDS = {
    "rclone": f"{RCLONE} data t:default/rclone && {RCLONE} t:default/rclone a && cmp data a && rm a",
    "trilith": f"{TRILITH} put data default/own && {TRILITH} get default/own b && cmp data b && rm b",
}


def resolve_to(site, *addresses):
    """`ip netns exec` shows these files in /etc."""
    for machine in (*site.servers, site.outside):
        if not (folder := Path("/etc/netns", namespace_name(machine.number))).exists():
            folder.mkdir(parents=True)
            site.callback(shutil.rmtree, folder)
        (folder / "host.conf").write_text("multi on\n")
        (folder / "hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{one} {NAME}\n" for one in addresses))


def form(first, *others):
    first.init("--apis=1")
    first.up()
    with first.invitation("host", "add", "--address", first.address, "--public-url", URL) as token:
        join(token, *others)
    first.wait_ok()


@pytest.fixture(scope="module")
def named():
    """A site whose name has the addresses of its three hosts."""
    with Site() as site:
        resolve_to(site, *(server.address for server in site.hosts(3)))
        form(*site.servers)
        yield site


@contextmanager
def running(machine, *line, **options):
    with machine.popen(line, start_new_session=True, **options) as made:
        try:
            yield made
        finally:
            if made.poll() is None:
                os.killpg(made.pid, signal.SIGKILL)


@contextmanager
def working_clients(site, folder):
    """Each client repeats its round, and exits at its first error. Yields a function that waits for new rounds."""

    def rounds():
        for name, client in clients.items():
            assert client.poll() is None, (folder / f"{name}.log").read_text()[-3000:]
        return {name: (folder / f"{name}.rounds").stat().st_size for name in clients}

    def go_on():
        before = rounds()
        wait(rounds, lambda now: all(now[name] >= before[name] + 2 for name in now))

    (access_key, secret), clients = site.servers[0].root_key(), {}
    variables = {
        "PATH": f"{program('rclone').parent}:{os.defpath}:/usr/sbin",
        "HOME": str(folder),
        "AWS_ENDPOINT_URL": URL,
    }
    variables |= {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret}
    variables |= {"AWS_CA_BUNDLE": str(site.folder / "tls/public-ca.pem"), "AWS_EC2_METADATA_DISABLED": "true"}
    remote = {"TYPE": "s3", "PROVIDER": "Other", "ENV_AUTH": "true", "ENDPOINT": URL}
    variables |= {f"RCLONE_CONFIG_T_{name}": value for name, value in remote.items()}
    lines = {name: ("sh", "-c", f"while ({one}) >&2; do echo; sleep 2; done") for name, one in ROUNDS.items()}
    (folder / "data").write_bytes(random_bytes(50_000))
    with ExitStack() as stack:
        for name, line in (lines | {"boto3": (environment("aws"), "-c", BOTO3)}).items():
            done, log = (stack.enter_context((folder / f"{name}.{end}").open("w")) for end in ("rounds", "log"))
            client = running(site.outside, "nice", *line, cwd=folder, env=variables, stdout=done, stderr=log)
            clients[name] = stack.enter_context(client)
        go_on()
        yield go_on
        go_on()


@contextmanager
def killed(server, *, is_silent):
    server.set_link(is_up=not is_silent)
    server.lose()
    yield
    server.set_link(is_up=True)
    server.up()
    wait(server.status, lambda found: {one["state"] for one in found.get("hosts", ())} == {"up"})


@NEEDED
@pytest.mark.long
@pytest.mark.parametrize("lost", [2, pytest.param(3, marks=pytest.mark.soak)])
def test_with_several_addresses_clients_survive_each_host(named, lost, tmp_path):
    addresses = [server.address for server in named.servers]
    resolve_to(named, *addresses)
    assert "public URL" not in str(named.status()["notes"])
    with working_clients(named, tmp_path) as go_on:
        for server in named.servers[:lost]:
            resolve_to(named, server.address, *({*addresses} - {server.address}))
            with killed(server, is_silent=server.number != 2):
                go_on()


@NEEDED
@pytest.mark.long
def test_with_keepalived_clients_survive_the_host_that_has_the_address(named, tmp_path):
    def holders():
        return [
            server
            for server in named.servers
            if f"{FLOATING}/" in run_ip_command("-n", namespace_name(server.number), "address")
        ]

    text = (ROOT / "docs/examples/keepalived.conf").read_text()
    (file := tmp_path / "keepalived.conf").write_text(text.replace("eth0", "lan").replace("10.0.0.10", FLOATING))
    resolve_to(named, FLOATING)
    with ExitStack() as stack:
        for server in named.servers:
            own = ("-p", tmp_path / f"{server.number}.pid", "-r", tmp_path / f"{server.number}-vrrp.pid")
            line = (debian("keepalived", "/usr/sbin/keepalived"), "-nlGP", "-f", file, *own)
            stack.enter_context(running(server, *line, env={"PATH": f"{os.defpath}:/usr/sbin"}))
        wait(holders)
        go_on = stack.enter_context(working_clients(named, tmp_path))
        for is_silent in (True, False):
            [server] = wait(holders, lambda found: len(found) == 1)
            with killed(server, is_silent=is_silent):
                go_on()


@pytest.mark.simulated
def test_a_bad_setting_costs_one_api_process_and_its_correction_reaches_all(site):
    def pids():
        return [server.pids().get(name) for server, name in names.items()]

    def wait_for(text):
        wait(lambda: three.run("status", "--json", code=None).stdout, lambda shown: text in shown, timeout_s=180)

    one, two, three = site.hosts(3)
    form(one, two, three)
    names = {server: server.node("api") for server in site.servers}
    before = pids()
    two.run("settings", "set", "s3.public_listen=192.0.2.77", "--no-wait")
    wait_for("they will be restarted once api-1 has started and is healthy")
    wait(lambda: three.status()["reasons"], lambda found: "cannot listen" in str(found), timeout_s=180)
    assert [new == old for new, old in zip(pids(), before, strict=True)] == [False, True, True]
    two.run("settings", "set", "s3.public_listen=0.0.0.0", f"s3.public_url=https://{one.address}:9000")
    wait(pids, lambda now: {*now}.isdisjoint({None, *before}), timeout_s=180)
    wait_for(f"leads only to {one.address}")
