"""`trilith server` as a real process."""

import errno
import json
import os
import shutil
import signal
import socket
import ssl
import time
from contextlib import closing, contextmanager
from http.client import HTTPSConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from api.client.s3 import S3Client
from api.host.folders.work import set_link
from api.migration.minio import run_server as server_command
from api.operator.minio.admin.encryption import encrypt
from cluster.config import load
from cluster.limits import MIB
from cluster.local.endpoints import ENDPOINTS_FILE, read_endpoints
from cluster.local.public import CERTIFICATE, KEY, replace_ca_and_certificate
from cluster.local.settings import change_settings
from cluster.local.supervisor import load_supervisor_config
from cluster.ports import free_loopback_ports
from cluster.process import read_pid
from tests.driver import Http, Site, spawn, trilith
from tests.long_timeouts import use_long_timeouts
from tests.polling import block_until
from tests.probe.servers import Server
from tests.procfs import open_files
from tests.seeded import random_bytes
from tests.stored import volumes
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe


@contextmanager
def server(*words, user="shop", password="first-secret", **variables):
    """A client for a server that is still starting."""
    address = f"127.0.0.1:{free_loopback_ports(1)[0]}"
    given = {"ROOT_USER": user, "ROOT_PASSWORD": password} | variables
    environment = {f"MINIO_{name}": value for name, value in given.items()}
    with spawn("server", *words, "--address", address, env=environment) as process:
        try:
            yield Http(ConnectionSettings(f"http://{address}", user, password))
        finally:
            process.terminate()
    assert process.returncode == 0


def wait_live(http):
    block_until(lambda: http("GET", "/minio/health/live", key=False).status == 200, retried=(OSError,))


def command(folder, *words):
    block_until((folder / ENDPOINTS_FILE).exists)
    return trilith(*words, "--dir", folder).stdout


def test_a_healthy_server_has_its_buckets_and_keeps_them_under_a_new_root_key(folder, capfd):
    def on_disk():
        return block_until(
            lambda: sum(file.stat().st_blocks * 512 for file in folder.rglob("*")),
            retried=(FileNotFoundError,),  # the server has renamed a file
        )

    (folder / "photos").mkdir(parents=True)
    content, buckets = random_bytes(64 * MIB), "open:download,closed"
    with server(folder, DEFAULT_BUCKETS=buckets) as http:
        wait_live(http)
        names = ("closed", "open", "photos", "default")
        assert [http.s3("HEAD", f"/{name}").status for name in names] == [200, 200, 200, 404]
        assert [http("GET", f"/{name}", key=False).status for name in ("open", "closed")] == [200, 403]
        assert http("PUT", "/open/k", b"", key=False).status == 403
        assert "one copy do not survive the loss of a disk" in command(folder, "status")
        before = on_disk()
        assert http.s3("PUT", "/closed/k", content).status == 200
        assert on_disk() - before <= 1.02 * len(content)
        assert [http.s3("DELETE", target).status for target in ("/photos", "/open?policy=")] == [204, 204]
        app = json.loads(command(folder, "user", "add", "app", "--bucket", "closed", "--permissions", "read", "--json"))
    assert "\nAPI: http://127.0.0.1:" in capfd.readouterr().err
    kms = {"KMS_SECRET_KEY": f"shop-key:{'A' * 43}=", "KMS_AUTO_ENCRYPTION": "on"}
    with server(folder, user="renamed", password="zwei Wörter", DEFAULT_BUCKETS=buckets, **kms) as http:
        block_until((folder / ENDPOINTS_FILE).exists)
        user = Http(ConnectionSettings(read_endpoints(folder).object, app["access_key"], app["secret_key"]))
        assert user.s3("HEAD", "/closed/k").status == 200
        assert b"AES256" in http.s3("GET", "/closed?encryption=").body
        assert "shop-key" in command(folder, "kms", "list")
        assert http.s3("GET", "/closed/k").body == content
        assert (http.s3("HEAD", "/photos").status, http("GET", "/open", key=False).status) == (404, 403)
        assert (
            Http(ConnectionSettings(read_endpoints(folder).object, "shop", "first-secret")).s3("GET", "/").status == 403
        )


def test_root_cannot_be_renamed_to_the_access_key_of_a_user(folder):
    with server(folder):
        key = json.loads(command(folder, "user", "add", "app", "--json"))
    variables = {"MINIO_ROOT_USER": key["access_key"], "MINIO_ROOT_PASSWORD": "first-secret"}
    for _ in range(2):
        done = trilith("server", folder, "--address", f"127.0.0.1:{free_loopback_ports(1)[0]}", env=variables, code=1)
        assert "an access key of the user 'app'" in done.stderr
    with server(folder, user="app"):
        block_until((folder / ENDPOINTS_FILE).exists)
        user = Http(ConnectionSettings(read_endpoints(folder).object, key["access_key"], key["secret_key"]))
        assert user.s3("GET", "/").status == 200


def test_the_next_request_after_a_setting_is_served_with_it(folder):
    with server(folder / "data", DEFAULT_BUCKETS="files") as http:
        block_until((folder / "data" / ENDPOINTS_FILE).exists)
        access = ConnectionSettings(read_endpoints(folder / "data").object, "shop", "first-secret")
        with S3Client(access, region="") as admin:
            admin.send_bytes(
                "PUT", "/minio/admin/v3/set-config-kv", encrypt("first-secret", b"site region=lab"), {}
            ).body()
        assert b">lab<" in http.s3("GET", "/files?location=").body


@pytest.mark.parametrize("release", [*volumes.OLDER, pytest.param(volumes.NEWEST, marks=pytest.mark.guarantee)])
def test_the_single_folder_of_an_earlier_release_opens_with_all_contents(folder, release):
    (volume,) = volumes.unpack_volume(1, folder, release)
    use_long_timeouts(volume)
    with server(volume, password=volumes.ROOT[1]):
        block_until((volume / ENDPOINTS_FILE).exists)
        volumes.verify_volume(1, read_endpoints(volume).object, release)


@pytest.mark.parametrize("release", volumes.OLDER)
def test_four_folders_of_an_older_release_lose_nothing_with_the_first(folder, release):
    """`test_server_folders.py` has the newest release."""
    first, *others = volumes.unpack_volume(4, folder, release)
    use_long_timeouts(first)
    with Server(*reversed(others), first):
        pass
    shutil.rmtree(first)
    first.mkdir()
    with Server(first, *others) as started:
        volumes.verify_volume(4, started.url, release)
        started.wait_ok()
        assert "cluster.key is on a drive with data" in started.findings()
    assert all(any(first.glob(name)) for name in ("cluster.key", "meta-1/journal/*", "chunk-1/format"))


def test_targets_follow_their_variables(folder):
    for port in free_loopback_ports(2):
        host = f"127.0.0.1:{port}"
        given = f"""WEBHOOK_ENABLE_APP=on WEBHOOK_ENDPOINT_APP=http://{host}/hook WEBHOOK_AUTH_TOKEN_APP=token
            WEBHOOK_ENABLE=on WEBHOOK_ENDPOINT=http://{host}/other WEBHOOK_ENABLE_OLD=off
            KAFKA_ENABLE=on KAFKA_BROKERS={host} KAFKA_TOPIC=t KAFKA_TLS=on KAFKA_SASL=on KAFKA_SASL_MECHANISM=sha512
            KAFKA_SASL_USERNAME=u KAFKA_SASL_PASSWORD=p NATS_ENABLE=on NATS_ADDRESS={host} NATS_SUBJECT=s
            AMQP_ENABLE=on AMQP_URL=amqp://u:p@{host} AMQP_EXCHANGE=e AMQP_ROUTING_KEY=k"""
        with server(folder, **dict(f"NOTIFY_{pair}".split("=") for pair in given.split())):
            targets = json.loads(command(folder, "target", "list", "--json"))["targets"]
        assert {one["name"]: one["url"] for one in targets if one["format"] == "minio"} == {
            "APP": f"http://{host}/hook",
            "webhook": f"http://{host}/other",
            "kafka": f"kafkas://{host}/t?sasl=SCRAM-SHA-512",
            "nats": f"nats://{host}/s?jetstream=off",
            "amqp": f"amqp://{host}?exchange=e&routing_key=k",
        }


def test_access_and_events_end_with_their_variables(folder):
    def anonymous(http):
        block_until((folder / ENDPOINTS_FILE).exists)
        return [http(method, "/open/k", b"", key=False).status != 403 for method in ("GET", "PUT")]

    url = f"http://127.0.0.1:{free_loopback_ports(1)[0]}"
    hook = {"NOTIFY_WEBHOOK_ENABLE_APP": "on", "NOTIFY_WEBHOOK_ENDPOINT_APP": url}
    with server(folder, DEFAULT_BUCKETS="open:public", **hook) as http:
        assert anonymous(http) == [True, True]
        command(folder, "notification", "add", "open", "APP")
    root = {"MINIO_ROOT_USER": "shop", "MINIO_ROOT_PASSWORD": "first-secret", "MINIO_DEFAULT_BUCKETS": "open:public"}
    assert "target remove APP --force" in trilith("server", folder, "--address=127.0.0.1:0", env=root, code=1)
    with server(folder, DEFAULT_BUCKETS="open:download", **hook) as http:
        assert anonymous(http) == [True, False]
        assert http.s3("PUT", "/open?notification=", b"<NotificationConfiguration/>").status == 200
    with server(folder) as http:
        assert anonymous(http) == [False, False]
        assert not json.loads(command(folder, "target", "list", "--json"))["targets"]
    with server(folder, DEFAULT_BUCKETS="open:download") as http:
        assert anonymous(http) == [True, False]


def test_a_folder_of_certificates_turns_on_https(folder, tmp_path):
    replace_ca_and_certificate(tmp_path, ["localhost"])
    (tmp_path / CERTIFICATE).rename(tmp_path / "public.crt")
    (tmp_path / KEY).rename(tmp_path / "private.key")
    with server(folder, "--certs-dir", tmp_path, DEFAULT_BUCKETS="photos"):
        assert "photos" in command(folder, "ls")
        assert read_endpoints(folder).object.startswith("https://")


@pytest.mark.parametrize("drives", [1, 2])
def test_files_are_reloaded_through_links_that_a_renewal_moves(folder, tmp_path, drives):
    def renew(name):
        (new := tmp_path / name).mkdir()
        replace_ca_and_certificate(new, ["localhost"])
        (new / "token").touch(0o600)
        (new / "token").write_text(name * 10)
        set_link(tmp_path / "live", new)
        return (new / CERTIFICATE).read_text()

    def metrics_status(token):
        with closing(HTTPSConnection(*ports[1], context=trusting)) as connection:
            connection.request("GET", "/metrics", headers={"authorization": f"Bearer {token}"})
            with connection.getresponse() as response:
                return response.status

    renew("first")
    (certs := tmp_path / "certs").mkdir()
    (certs / "public.crt").symlink_to(f"../live/{CERTIFICATE}")
    (certs / "private.key").symlink_to(f"../live/{KEY}")
    folders, trusting = [folder / f"d{n}" for n in range(drives)], ssl._create_unverified_context()
    with Server(*folders, new=True):
        pass
    (folders[0] / "metrics.token").symlink_to(tmp_path / "live/token")
    with server(*folders, "--certs-dir", certs):
        command(folders[0], "ls")
        found = read_endpoints(folders[0])
        ports = [("127.0.0.1", int(url.rpartition(":")[2])) for url in (found.object, found.operator)]
        assert metrics_status("first" * 10) == 200
        renewed = renew("second")
        assert all(ssl.get_server_certificate(port) in renewed for port in ports)
        assert (metrics_status("second" * 10), metrics_status("first" * 10)) == (200, 401)


@pytest.mark.real_starts
def test_a_fork_looks_like_its_role_and_a_restart_executes_the_installed_program(folder):
    def process(name):
        return Path(f"/proc/{read_pid(folder / 'run' / f'{name}.pid')}")

    def is_fork():
        flags = int((process("steward-1") / "stat").read_text().rpartition(")")[2].split()[6])
        return bool(flags & 0x40)  # PF_FORKNOEXEC

    with server(folder):
        block_until((folder / ENDPOINTS_FILE).exists)
        assert is_fork()
        assert "-m api.steward --config" in (process("steward-1") / "cmdline").read_text()
        assert not any(name.endswith("/supervisor.lock") for name in open_files(int(process("steward-1").name)))
        command(folder, "process", "restart", "steward-1")
        assert not is_fork()


@pytest.mark.simulated
def test_a_health_check_waits_for_a_slow_start():
    def prepare_slowly(*_given):
        time.sleep(10)

    server_command._record_start_options = prepare_slowly
    (site := Site()).begin()
    time.sleep(3)
    assert site.http("GET", "/minio/health/live", key=None).status == 200


@pytest.mark.simulated
def test_a_certificate_does_not_open_a_server_on_loopback():
    (site := Site()).start("--address=0.0.0.0:9000")
    with site.stopped():
        site.servers[0].command.append("--address=127.0.0.1:9100")
    site.servers[0].running.wait_for("Trilith is ready")
    assert "its S3 port stays unchanged" in site.run("certificate", "renew", "s3.example.com")
    assert not load(site.folder / "cluster.toml").s3.public_listen
    site.run("settings", "set", "s3.public_listen=0.0.0.0")
    assert "Clients: https://s3.example.com:9100" in site.run("certificate", "list")


def test_the_port_for_https_refuses_nobody_during_a_restart_and_closes_without_a_quorum(folder):
    def is_open():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.2", port)) != errno.ECONNREFUSED

    with server(folder) as http:
        port = urlsplit(http.access.endpoint).port
        command(folder, "certificate", "renew", "localhost")
        command(folder, "settings", "set", "s3.public_listen=0.0.0.0")
        block_until(is_open)
        with spawn("settings", "set", "s3.sigv2=false", "--dir", folder) as changing:
            block_until(lambda: not is_open() or changing.poll() is not None)
            assert changing.poll() == 0
        command(folder, "process", "stop", "meta-1", "--force")
        change_settings(config := load_supervisor_config(folder), {"s3.public_listen": ""}, write=True)
        os.kill(read_pid(config.path(config.run) / "api-1.pid"), signal.SIGURG)
        block_until(lambda: not is_open())


@pytest.mark.simulated
def test_a_server_that_lacks_a_drive_prints_the_line_for_which_scripts_wait():
    (site := Site()).start(drives=4)
    with site.stopped():
        site.servers[0].command.remove(site.servers[0].drives[3].folder)
    site.servers[0].running.wait_for(r"(?s)something is missing.*\nAPI: http://")


@pytest.mark.simulated
def test_clients_learn_the_port_that_the_system_has_chosen():
    [server] = Site().hosts(1)
    said = server.up("--port=0", "--public-url=https://s3.example.com")
    assert f"https://s3.example.com:{read_endpoints(server.folder).object.rpartition(':')[2]}" in said
    assert ":0" not in (server.folder / "run/supervisor.out").read_text().partition("ca.pem")[0]
    assert f"{server.folder}/typo has no cluster" in server.run("status", server.folder / "typo", code=None)
