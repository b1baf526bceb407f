"""The two ways to three hosts, as the manual describes them: from nothing, and from a running cluster on one
machine."""

import json
import os
import shutil
import subprocess
import time
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path

import pytest

from api.operator.minio.admin.encryption import encrypt
from api.operator.minio.config.stored import read_stored_variables
from cluster.config import FILE_NAME, load
from cluster.local.public import CA_URL_PATH, key_pin
from tests.driver import NEEDED, Http, join, wait
from tests.load import load_in_threads
from tests.manual import runs, steps, words
from tests.replicas import replicas_below
from tests.seeded import random_bytes
from tests.stored import unpack
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe

TIMEOUT_S = 400
IN_THE_MANUAL = "docs/run/hosts.md", "Grow a cluster on one machine"


def wait_safe(server, count="three"):
    """Wait until the status says that any one host may be lost."""
    survives = f"survives the loss of any one of {count} hosts"
    return wait(
        server.status, lambda facts: facts["state"] == "ok" and survives in facts["protection"]["summary"], TIMEOUT_S
    )


def call(client, *request):
    """The body of a successful request, with as many attempts as the AWS CLI makes by default."""
    for pause_s in (1, 2):
        with suppress(OSError, HTTPException):
            if (response := client.s3(*request)).status < 500:
                break
        time.sleep(pause_s)
    else:
        response = client.s3(*request)
    assert response.status == 200, response
    return response.body


def curl_line(printed):
    [line] = [line for line in printed.splitlines() if line.startswith("curl ")]
    return line


@NEEDED
@pytest.mark.long
@pytest.mark.skipif(shutil.which("curl") is None, reason="the client needs curl")
def test_from_nothing_to_three_hosts_that_a_remote_client_reaches_over_tls(site, tmp_path):
    def disks(server):
        return [f"--disk={tmp_path}/{server.address}-{name}" for name in "ab"]

    *first_three, four = site.hosts(4)
    one, two, three = first_three
    public = ("--address", one.address, "--public-url", f"https://{one.address}:9000")
    printed = one.up(*public, *disks(one), env=site.root_variables("up"))
    with one.invitation("host", "add", "--count", "2") as token:
        for server in (two, three):
            join(token, server, options=disks(server))
    shell = [*site.outside.enter, "sh", "-c", f'{curl_line(printed)} && echo "$AWS_CA_BUNDLE"']
    ca_cert = Path(subprocess.check_output(shell, cwd=tmp_path, env={"PATH": os.environ["PATH"]}, text=True).strip())

    assert sorted(disk["zone"] for disk in wait_safe(two)["chunkds"]) == sorted(one.address for one in first_three * 2)
    assert all((tmp_path / f"{server.address}-{name}" / "format").exists() for server in first_three for name in "ab")
    data, clients = random_bytes(300_000), [server.https(ca_cert, site.key) for server in site.servers]
    for number in range(3):
        call(clients[number], "PUT", f"/default/{number}", data)
    one.lose()
    assert [call(clients[2], "GET", f"/default/{number}") for number in range(3)] == [data] * 3

    with two.invitation("host", "add") as token:  # the first host is not special
        join(token, four, options=())
    assert call(clients[3], "GET", "/default/0") == data


def start_released(site, server):
    server.folder.mkdir()
    unpack("cluster-2", server.folder)
    site.mode.configure(server.folder, {}, {})
    server.up("--port", "9000")


@pytest.mark.parametrize(
    "start",
    [
        pytest.param("quick start", marks=pytest.mark.simulated),
        pytest.param("one member", marks=pytest.mark.simulated),
        pytest.param("released", marks=[NEEDED, pytest.mark.long]),
    ],
)
@runs(*IN_THE_MANUAL)
def test_a_cluster_on_one_machine_grows_under_writes(site, start):
    def check(client, bucket, number):
        assert call(client, "GET", f"/{bucket}/{number}") == data[number:]

    def write(number):
        for bucket in ("copies", "coded"):
            call(client, "PUT", f"/{bucket}/{number}", data[number:])
            stored.append((bucket, number))
            check(client, bucket, (number + 1) // 2)

    one, two, three = site.hosts(3)
    members = ("--members", "1" if start == "one member" else "3")
    if start == "released":
        start_released(site, one)
    else:
        one.init(*members if start == "one member" else ())
        one.up()
    one.run("bucket", "add", "copies")
    one.run("bucket", "add", "coded", "--coded", "2+1")
    before, client, data, stored = one.pids(), one.http, random_bytes(1_200_000), []
    with load_in_threads(write, pause_s=1) as rounds:
        wait(lambda: rounds[0] > 2)
        [step] = steps(*IN_THE_MANUAL)
        invite = words(step.command, {"10.0.0.1": one.address})[1:]
        with one.invitation(*invite, is_used=False):
            pass
        with one.invitation(*invite) as token:
            join(token, two, options=())
            assert not wait(lambda: one.status().get("protection"))["survives_host"]
            join(token, three, options=())
        facts = wait_safe(one)
    assert sorted(member["host"] for member in facts["members"]) == [server.address for server in site.servers]
    assert {(disk["zone"], disk["host"]) for disk in facts["chunkds"]} == {(each.address,) * 2 for each in site.servers}
    [member] = [member["name"] for member in facts["members"] if member["host"] == one.address]
    assert [path.name for path in one.folder.glob("meta-*")] == [member]
    assert one.pids().items() <= before.items()  # nothing was restarted

    one.lose()
    assert three.root_key() == one.root_key()
    for bucket, number in stored:
        check(three.http, bucket, number)
    call(three.http, "PUT", "/copies/after", data)
    one.up(*members)
    one.run("disk", "add")
    assert [disk["zone"] for disk in wait_safe(two)["chunkds"]].count(one.address) == 4


@pytest.mark.simulated
def test_a_running_cluster_opens_to_clients_and_grows_to_five_members(site):
    one, *others = site.hosts(5)
    addresses = [server.address for server in site.servers]
    one.init("--transport", "tcp")
    one.up()
    options = ("--address", one.address, "--public-url", "https://s3.example.com", "--count", "4", "--members", "5")
    with one.invitation("host", "add", *options) as token:
        join(token, *others, options=())
    facts = wait_safe(others[-1], "five")
    assert sorted(member["host"] for member in facts["members"]) == addresses
    stewards = [each["host"] for each in facts["services"] if (each["role"], each["state"]) == ("steward", "up")]
    assert sorted(stewards) == addresses
    assert load(others[-1].folder / FILE_NAME).s3.public_url == "https://s3.example.com"
    url = f"https://{one.address}:9000"
    assert f" --pinnedpubkey {key_pin(one.folder / 'tls')} {url}{CA_URL_PATH} " in curl_line(one.inviting.said)
    ca_cert = site.file("authority", Http(ConnectionSettings(url, "", ""))("GET", CA_URL_PATH, key=False).body)
    for server in site.servers:
        call(server.https(ca_cert, one.root_key()), "PUT", f"/default/{server.address}", b"x")


@pytest.mark.simulated
def test_a_server_with_one_folder_gains_its_copies_with_its_third_host(site):
    def set_config(server, line):
        access_key, secret_key = server.root_key()
        client = Http(ConnectionSettings("http://127.0.0.1:9000", access_key, secret_key), server)
        call(client, "PUT", "/minio/admin/v3/set-config-kv", encrypt(secret_key, line))

    def is_safe(facts):
        is_rewritten = "previous protection" not in str(facts.get("protection"))
        return (facts.get("copies"), facts.get("bucket_copies")) == (3, [3]) and is_rewritten

    one, two, three = site.hosts(3)
    content, first = random_bytes(100_000).hex(), one.folder
    (first / "photos").mkdir(parents=True)
    running = one.begin("server", first)
    running.wait_for("Trilith is ready")
    one.run("put", "-", "photos/k", input=content)
    set_config(one, b"scanner speed=slow")
    add = ("host", "add", "--address", one.address)
    assert "BadSecret" in one.run(*add, "--secret-file", first / "missing", code=None).stderr
    assert [disk["host"] for disk in json.loads(one.run("disk", "list", "--json").stdout)] == [one.address]
    with one.invitation(*add) as token:
        for server in (two, three):
            join(token, server, options=())
    wait(lambda: wait_safe(three), is_safe, TIMEOUT_S)
    assert replicas_below(two.folder)
    assert replicas_below(three.folder)
    set_config(three, b"site region=lab")
    wait(lambda: load(first / FILE_NAME).s3.region == "lab")
    wait(lambda: read_stored_variables(load(first / FILE_NAME)).keys() == {"MINIO_SCANNER_SPEED", "MINIO_SITE_REGION"})
    running.stop()
    assert three.run("cat", "photos/k") == content


@pytest.mark.simulated
def test_an_interrupted_host_add_is_finished_by_running_it_again(site):
    one, two, three = site.hosts(3)
    (one.folder / "photos").mkdir(parents=True)
    one.begin("server", one.folder).wait_for("Trilith is ready")
    one.run("put", "-", "photos/k", input=random_bytes(100_000).hex())
    add = ("host", "add", "--address", one.address)
    with one.invitation(*add, is_used=False) as token:
        join(token, two, options=())
    one.wait_ok()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("api.cli.hosts.invite.raise_to_three_copies", lambda _config: None)  # ends before its last step
        with one.invitation(*add) as token:
            join(token, three, options=())
    wait(one.status, lambda found: "bucket set photos" in str(found["findings"]))
    one.run(*add)
    assert wait_safe(three)["bucket_copies"] == [3]
