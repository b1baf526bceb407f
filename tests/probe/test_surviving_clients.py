"""The README's three hosts under one name, and clients on a fourth machine, with the recipes of docs/failover.md."""

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from cluster.identity import read_credentials
from cluster.process import read_pid
from tests.clients.environments import debian, environment, program
from tests.patience import be_patient
from tests.polling import block_until
from tests.probe.hosts import OK_S, Hosts
from tests.probe.namespaces import NEEDED, address_of, connected_hosts, ip, name_of, trilith
from tests.seeded import random_bytes

pytestmark = [pytest.mark.probe, pytest.mark.long, NEEDED]

ROOT = Path(__file__).parents[2]
SETTINGS = dict(re.findall(r"\| (boto3|rclone) \| `(.*)` \|", (ROOT / "docs/failover.md").read_text()))
URL, NAME = re.search(r"--public-url (https://([\w.]+):9000)", (ROOT / "README.md").read_text()).groups()
SERVERS, CLIENT, FLOATING = (1, 2, 3), 4, 10

BOTO3 = f"""
import boto3, itertools, pathlib
from botocore.config import Config
s3, data = boto3.client("s3", config={SETTINGS["boto3"]}), pathlib.Path("data").read_bytes()
for number in itertools.count():
    s3.put_object(Bucket="default", Key="boto3", Body=data + b"%d" % number)
    assert s3.head_object(Bucket="default", Key="boto3")["ContentLength"] == len(data + b"%d" % number)
    print(flush=True)
"""
"""One client with open connections. The commands below connect anew each time."""

RCLONE = f"env -u AWS_CA_BUNDLE rclone -q --ca-cert $AWS_CA_BUNDLE {SETTINGS['rclone']} copyto --ignore-times"
TRILITH = f"{sys.executable} -P -m api.cli.main"
ROUNDS = {
    "rclone": f"{RCLONE} data t:default/rclone && {RCLONE} t:default/rclone a && cmp data a && rm a",
    "trilith": f"{TRILITH} put data default/own && {TRILITH} get default/own b && cmp data b && rm b",
}


def resolve_to(*numbers):
    """`ip netns exec` shows these files in /etc."""
    for machine in (*SERVERS, CLIENT):
        (folder := Path("/etc/netns", name_of(machine))).mkdir(parents=True, exist_ok=True)
        (folder / "host.conf").write_text("multi on\n")
        (folder / "hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{address_of(n)} {NAME}\n" for n in numbers))


@pytest.fixture(scope="module")
def hosts(short_folder):
    with connected_hosts(CLIENT):
        made = Hosts(short_folder)
        try:
            resolve_to(*SERVERS)
            made.run(1, "init", "--apis=1")
            be_patient(made.folders[1])
            made.run(1, "up", "--detach")
            with made.invitation("--address", address_of(1), "--public-url", URL) as token:
                made.join(token, 2, 3)
            made.wait_ok(1)
            yield made
        finally:
            for machine in (*SERVERS, CLIENT):
                made.lose(machine)
                shutil.rmtree(Path("/etc/netns", name_of(machine)), ignore_errors=True)


@contextmanager
def running(machine, *line, **options):
    with subprocess.Popen(["ip", "netns", "exec", name_of(machine), *line], start_new_session=True, **options) as made:
        try:
            yield made
        finally:
            if made.poll() is None:
                os.killpg(made.pid, signal.SIGKILL)


@contextmanager
def working_clients(hosts, folder):
    """Each client repeats its round, and exits at its first error. Yields a function that waits for new rounds."""

    def rounds():
        for name, client in clients.items():
            assert client.poll() is None, (folder / f"{name}.log").read_text()[-3000:]
        return {name: (folder / f"{name}.rounds").stat().st_size for name in clients}

    def go_on():
        before = rounds()
        block_until(rounds, lambda now: all(now[name] >= before[name] + 2 for name in now), timeout_s=OK_S)

    keys, clients = read_credentials(hosts.folders[1] / "credentials.json"), {}
    variables = {
        "PATH": f"{program('rclone').parent}:{os.defpath}:/usr/sbin",
        "HOME": str(folder),
        "AWS_ENDPOINT_URL": URL,
    }
    variables |= {"AWS_ACCESS_KEY_ID": keys.access_key, "AWS_SECRET_ACCESS_KEY": keys.secret_key}
    variables |= {"AWS_CA_BUNDLE": str(hosts.folders[1] / "tls/public-ca.pem"), "AWS_EC2_METADATA_DISABLED": "true"}
    remote = {"TYPE": "s3", "PROVIDER": "Other", "ENV_AUTH": "true", "ENDPOINT": URL}
    variables |= {f"RCLONE_CONFIG_T_{name}": value for name, value in remote.items()}
    lines = {name: ("sh", "-c", f"while ({one}) >&2; do echo; done") for name, one in ROUNDS.items()}
    (folder / "data").write_bytes(random_bytes(50_000))
    with ExitStack() as stack:
        for name, line in (lines | {"boto3": (environment("aws"), "-c", BOTO3)}).items():
            done, log = (stack.enter_context((folder / f"{name}.{end}").open("w")) for end in ("rounds", "log"))
            client = running(CLIENT, "nice", *line, cwd=folder, env=variables, stdout=done, stderr=log)
            clients[name] = stack.enter_context(client)
        go_on()
        yield go_on
        go_on()


@contextmanager
def killed(hosts, host, *, is_silent):
    ip("-n", name_of(0), "link", "set", f"port{host}", "down" if is_silent else "up")
    hosts.lose(host)
    yield
    ip("-n", name_of(0), "link", "set", f"port{host}", "up")
    trilith(host, "up", str(hosts.folders[host]), "--detach")
    block_until(lambda: hosts.status(host), lambda found: {one["state"] for one in found["hosts"]} == {"up"})


def test_with_several_addresses_clients_survive_each_host(hosts, tmp_path):
    resolve_to(*SERVERS)
    assert "public URL" not in str(hosts.status(1)["notes"])
    with working_clients(hosts, tmp_path) as go_on:
        for host in SERVERS:
            resolve_to(host, *({*SERVERS} - {host}))
            with killed(hosts, host, is_silent=host != 2):
                go_on()


def test_with_keepalived_clients_survive_the_host_that_has_the_address(hosts, tmp_path):
    def holders():
        return [host for host in SERVERS if f"{address_of(FLOATING)}/" in ip("-n", name_of(host), "address")]

    text = (ROOT / "docs/examples/keepalived.conf").read_text()
    (file := tmp_path / "keepalived.conf").write_text(
        text.replace("eth0", "lan").replace("10.0.0.10", address_of(FLOATING))
    )
    resolve_to(FLOATING)
    with ExitStack() as stack:
        for host in SERVERS:
            own = ("-p", tmp_path / f"{host}.pid", "-r", tmp_path / f"{host}-vrrp.pid")
            line = (debian("keepalived", "/usr/sbin/keepalived"), "-nlGP", "-f", file, *own)
            stack.enter_context(running(host, *line, env={"PATH": f"{os.defpath}:/usr/sbin"}))
        block_until(holders)
        go_on = stack.enter_context(working_clients(hosts, tmp_path))
        for is_silent in (True, False):
            [host] = block_until(holders, lambda found: len(found) == 1)
            with killed(hosts, host, is_silent=is_silent):
                go_on()


def test_a_bad_setting_costs_one_api_process_and_its_correction_reaches_all(hosts):
    def pids():
        return [*map(read_pid, files)]

    def wait_for(text):
        line = ("status", str(hosts.folders[3]), "--json")
        block_until(lambda: trilith(3, *line, check=False).stdout, lambda shown: text in shown, timeout_s=OK_S)

    files = [next((hosts.folders[host] / "run").glob("api-*.pid")) for host in SERVERS]
    before = pids()
    hosts.run(2, "settings", "set", f"s3.public_listen={address_of(77)}", "--no-wait")
    wait_for("the restarts follow after a healthy start of api-1")
    block_until(lambda: hosts.status(3)["reasons"], lambda found: "cannot listen" in str(found), timeout_s=OK_S)
    assert [new == old for new, old in zip(pids(), before, strict=True)] == [False, True, True]
    hosts.run(2, "settings", "set", "s3.public_listen=0.0.0.0", f"s3.public_url=https://{address_of(1)}:9000")
    block_until(pids, lambda now: {*now}.isdisjoint({None, *before}), timeout_s=OK_S)
    wait_for(f"leads only to {address_of(1)}")
