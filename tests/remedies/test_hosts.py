"""The remedies for hosts, members, processes, certificates and settings."""

import json
import re
import shutil
import signal
import time
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from api import process
from api.host import restarts
from api.operator.status import edges, ldap
from api.protocols.iam.ldap.directory import Directory
from api.steward.host_sync import restart_order
from chaos.sim.machine.network import NETWORK
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from cluster.errors import Unavailable
from cluster.host_files import APPLIED_VARIABLES_FILE
from cluster.local import public
from metaraft.storage import database
from tests.driver import Site, hang, wait
from tests.driver.server import join
from tests.remedies.cases import repairs


@repairs("hosts", "is down", "up --detach")
def test_a_host_has_lost_power(site):
    first, *others = site.hosts(3)
    first.form(*others)
    site.wait_ok()
    others[1].cut_power()
    boot(others[1].host)
    site.follow()


@pytest.mark.simulated
def test_a_host_of_autojoin_is_started_as_before_and_down_waits_for_that_command():
    (site := Site()).start(hosts=3)
    (last := site.servers[2]).down()
    assert not last.processes()
    [finding] = wait(lambda: [one for one in site.status()["findings"] if one["cause"] == last.address])
    assert ("with the same `autojoin` command as before" in finding["text"], finding["command"]) == (True, "")
    site.launch(last)
    site.wait_ok()


@repairs("hosts", "does not have the address", "up --detach")
def test_a_host_has_another_address(site):
    site.start(hosts=3)
    site.run("down")
    host = NETWORK.hosts["192.0.2.99"] = NETWORK.hosts.pop(site.servers[0].host.address)
    host.address = "192.0.2.99"
    site.servers[0].type("up", site.folder)
    site.follow(NEW_ADDRESS=host.address)


@repairs("members", "does not respond", "process restart")
def test_a_member_hangs(site):
    site.start(drives=3)
    WORLD.send_signal(site.process("meta-2"), signal.SIGSTOP)
    site.follow()


@repairs("members", "does not respond", "process restart")
def test_the_only_member_hangs(site):
    site.start()
    WORLD.send_signal(site.process("meta-1"), signal.SIGSTOP)
    site.follow()


@repairs("members", "is corrupt", "member replace")
def test_a_member_differs_from_the_others(site):
    site.start(command="up", drives=3)
    victim = site.process("meta-2" if site.status()["leader"] == "meta-1" else "meta-1")
    usual = database.set_hash_to_bytes
    database.set_hash_to_bytes = lambda value: usual(value ^ (WORLD.process is victim))
    wait(lambda: site.put("k") and site.status()["reasons"])
    site.follow("--yes")


@repairs("members", "is from a copy", "member replace")
def test_a_member_is_from_a_fork(site):
    site.start(command="up")
    nodes = [*site.folder.glob("meta-?"), site.folder / "disk"]
    with site.stopped():
        for node in nodes:
            shutil.copytree(node, site.folder / f"original-{node.name}")
    site.wait_ok()
    site.put("of-the-fork")
    with site.stopped():
        for node in nodes:
            node.rename(site.folder / f"fork-{node.name}")
            (site.folder / f"original-{node.name}").rename(node)
    site.run("resume", "--yes")  # the server runs on a copy
    site.wait_ok()
    site.put("of-the-original")
    with site.stopped():
        shutil.rmtree(site.folder / "meta-3")
        (site.folder / "fork-meta-3").rename(site.folder / "meta-3")
    site.follow("--yes")
    assert [site.http.s3("GET", f"/files/of-the-{side}").status for side in ("original", "fork")] == [200, 404]


@repairs("services", "is down", "process restart")
def test_a_steward_hangs(site):
    site.start()
    WORLD.send_signal(site.process("steward-1"), signal.SIGSTOP)
    site.follow()


@repairs("services", "a change of settings is stalled", "settings list")
def test_a_setting_keeps_an_api_process_from_serving(site):
    restart_order.STALLED_S, restarts.STALLED_S, record_healthy = 10, 25, process._mark_serving_when_ready
    site.start("--apis=2")
    process._mark_serving_when_ready = hang
    assert "not in use by api-1, api-2" in site.run("settings", "set", "s3.sigv2=false", code=6)
    assert "s3.sigv2" in site.follow()
    process._mark_serving_when_ready = record_healthy
    site.run("settings", "remove", "s3.sigv2")


@repairs("host_sync", "cannot apply", "settings list")
def test_a_host_cannot_store_a_setting(site):
    site.start(hosts=3)
    (obstacle := site.servers[2].folder / "cluster.toml.new").mkdir()
    assert f"not applied on {site.servers[2].host.address}" in site.run("settings", "set", "s3.sigv2=false", code=6)
    assert "s3.sigv2" not in site.follow()
    obstacle.rmdir()


@repairs("workers", "has failed", "logs")
def test_the_audit_log_cannot_be_written(site):
    site.start()
    time.sleep(2)
    shutil.rmtree(site.folder / "audit")
    (site.folder / "audit").touch()
    wait(lambda: site.put("k") and site.status()["reasons"])
    assert "File exists" in site.follow()
    (site.folder / "audit").unlink()
    site.put("k")


def expire(file):
    """Replace a certificate by one for the same key that has just ended."""
    old, now = x509.load_pem_x509_certificate(file.read_bytes()), datetime.fromtimestamp(time.time(), UTC)
    builder = x509.CertificateBuilder(
        old.issuer, old.subject, old.public_key(), 1, now - timedelta(1), now, [*old.extensions]
    )
    file.write_bytes(builder.sign(ec.generate_private_key(ec.SECP256R1()), SHA256()).public_bytes(Encoding.PEM))


@repairs("certificates", "has expired", "process cert")
def test_the_certificate_of_a_node_has_expired(site):
    site.start("--transport=tcp", "--members=1", command="up")
    expire(site.folder / "tls/chunk-1.pem")
    site.follow()


@repairs("certificates", "has expired", "certificate renew")
def test_the_clusters_own_certificate_has_expired(site):
    site.start("--members=1", command="up")
    site.run("certificate", "renew", "s3.example.com")
    time.sleep(10)
    expire(site.folder / "tls" / public.CERTIFICATE)
    site.follow()


@repairs("certificates", "has expired", "certificate set")
def test_a_certificate_from_elsewhere_has_expired(site):
    site.start("--members=1", command="up")
    site.run("certificate", "renew", "s3.example.com")
    files = [site.file(name, (site.folder / "tls" / name).read_text()) for name in (public.CERTIFICATE, public.KEY)]
    site.run("certificate", "set", *files)
    time.sleep(10)
    expire(site.folder / "tls" / public.CERTIFICATE)
    site.follow(CERTIFICATE=files[0], KEY=files[1])


@repairs("edges", "the edge", "edge remove")
def test_an_edge_never_reports(site):
    edges.STALLED_S = 5
    site.start()
    site.run("edge", "add", "near", "--origin", "https://192.0.2.50:9000")
    site.follow()


def use_directory(site, policy):
    """The simulator has no LDAP server, so the directory works if this host has its password."""

    def check(_directory, url):
        if not (site.folder / "password").exists():
            raise Unavailable("LdapUnavailable", f"{url} cannot be used")

    ldap.CACHE_S, Directory.check_bind_and_search = 5, check
    site.start()
    keys = 'urls = ["ldaps://192.0.2.50"]\nuser_bases = ["dc=a"]\nbind_dn = "cn=a"\nbind_password_file = "password"'
    site.run("settings", "set", "--file", site.file("ldap", f'[ldap]\n{keys}\npolicies = {{"cn=a" = ["{policy}"]}}'))


@repairs("ldap", "which does not exist", "policy list")
def test_a_group_of_the_directory_has_a_misspelt_policy(site):
    use_directory(site, "ClusterReadOnyl")
    (site.folder / "password").write_text("secret")
    assert "ClusterReadOnly" in site.follow()
    site.run("settings", "set", 'ldap.policies={"cn=a" = ["ClusterReadOnly"]}')


@repairs("ldap", "cannot be used", "ldap test")
def test_the_directory_cannot_be_used(site):
    use_directory(site, "ClusterReadOnly")
    assert "cannot be used" in site.follow(code=5)
    (site.folder / "password").write_text("secret")


@pytest.mark.simulated
def test_the_status_leads_a_grown_server_to_three_copies():
    def advice():
        return [one for one in site.status()["findings"] if "enough hosts for three copies" in one["text"]]

    (site := Site()).start(hosts=3)
    (site.folder / APPLIED_VARIABLES_FILE).touch()
    site.run("settings", "set", "copies=1")  # as after an interrupted `host add` on a server
    site.run("bucket", "set", "files", "--copies=1")  # a choice, which gets no advice
    site.run("bucket", "add", "usual")
    site.follow(finding=wait(advice, lambda found: "bucket set usual" in str(found))[0])
    site.follow(finding=wait(advice, lambda found: "settings set" in str(found))[0])
    wait(site.status, lambda found: found.get("protection") and found["protection"]["survives_host"])
    assert not advice()


@pytest.mark.simulated
def test_no_host_is_ready_or_ok_before_all_listed_hosts_have_joined():
    (site := Site()).begin(hosts=3)
    while (found := site.status())["reasons"] and not any("is ready" in one.running.said for one in site.servers):
        time.sleep(0.05)
    assert len({one["host"] for one in found["members"]}) == 3
    for server in site.servers:
        server.running.wait_for("Trilith is ready")
        assert not re.search("something is missing|member replace", server.running.said)


@pytest.mark.simulated
def test_a_host_that_is_added_to_the_list_is_a_problem_until_it_joins_but_not_once_it_is_removed():
    site = Site()
    names = [f"192.0.2.{10 + len(NETWORK.hosts) + number}" for number in range(4)]
    site.start(f"--hosts={site.file('hosts', ' '.join(names[:3]))}", hosts=3)
    site.file("hosts", " ".join(names))
    [finding] = (one for one in site.status()["findings"] if "has not joined" in one["text"])
    assert (finding["severity"], finding["host"], finding["command"]) == ("degraded", names[3], "")
    site.file("hosts", "")
    assert site.status()["state"] == "degraded"
    wait(lambda: "cannot let other hosts join" in str(site.status()["reasons"]), timeout_s=20)
    site.file("hosts", "# our hosts\r\n" + "".join(f"{name}  # in the rack\r\n" for name in names))
    new, first = site.new_server(), site.servers[0]
    new.command = [str(word).replace(first.host.name, new.host.name) for word in first.command]
    site.launch(new)
    site.wait_ok()
    assert len(site.status()["hosts"]) == 4
    site.run("host", "remove", names[3], "--yes")
    site.wait_ok()


@pytest.mark.simulated
def test_a_grown_server_keeps_the_copies_that_its_owner_chooses():
    (site := Site()).start(drives=2)
    server, others = site.servers[0], [site.new_server(), site.new_server()]
    site.run("bucket", "add", "scratch", "--copies=2")
    with server.invitation("host", "add", "--address", server.address) as token:
        assert f"{token} ./data" in server.inviting.said  # the server's own folder is a data drive
        join(token, *others)
    shown = (json.loads(site.run("bucket", "show", name, "--json").stdout) for name in ("files", "scratch"))
    assert [one["copies"] for one in shown] == [3, 2]
    site.run("settings", "set", "copies=2")
    site.wait_ok()
    assert "enough hosts for three copies" not in str(site.status()["findings"])


@pytest.mark.simulated
def test_a_join_names_the_host_that_it_waits_for():
    first, second, third = Site().hosts(3)
    first.form(second)
    second.down()
    with first.invitation("host", "add") as token:
        joining = third.begin("join", token, third.folder, "--apis=1")
        joining.wait_for(rf"no response from meta-\d on {second.address}")
        second.up()
        joining.finish()
