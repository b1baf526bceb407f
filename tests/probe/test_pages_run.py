"""The commands of docs/install.md and of the pages in docs/run that set up a store, run as they are printed."""

import re
from contextlib import ExitStack

import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.local.create import ClusterOptions
from cluster.ports import free_loopback_ports
from tests.driver import NEEDED, wait
from tests.long_timeouts import init_cluster
from tests.probe.mounted_drives import Drives
from tests.probe.transcripts import Step, Terminal, is_as_shown, steps

pytestmark = pytest.mark.probe

SERVER, DRIVES, HOSTS = (f"docs/run/{name}.md" for name in ("server", "drives", "hosts"))
TB = 10**12


def prepare(terminal, *commands):
    for command in commands:
        terminal.type(Step("", command, "..."))


def test_install(folder):
    port, admin_port = free_loopback_ports(2)
    with Terminal(folder, {"up --detach": f"up --detach --port {port} --admin-port {admin_port}"}) as terminal:
        terminal.callback(terminal.run, "trilith down")
        prepare(terminal, "date > README.md")
        terminal.follow("docs/install.md")


def test_a_server_starts_grows_and_shrinks(folder):
    port, admin_port = free_loopback_ports(2)
    replace = {
        "/mnt": folder / "mnt",
        "/backup": folder / "backup",
        ":9100": f":{port}",
        " :9000": f" 127.0.0.1:{port}",
        " :9001": f" 127.0.0.1:{admin_port}",
        "/d3 /mnt/d4": f"/d3 {folder}/mnt/d4 --address 127.0.0.1:{port}",
    }
    with Drives(folder) as drives:
        for number in range(1, 5):
            drives.mount(f"mnt/d{number}", "tmpfs", 4 * TB)
            drives.mount(f"mnt/hdd{number}", "tmpfs", 4 * TB)
        drives.mount("mnt/ssd", "tmpfs", TB // 4)
        with Terminal(folder, replace, enter=drives.enter) as terminal:
            prepare(terminal, "mkdir /backup")
            terminal.follow(SERVER, "Start", "Several drives")
            prepare(terminal, "seq 500000 > numbers", "trilith put numbers photos/numbers")
            terminal.follow(SERVER, "Copy a server")
            prepare(terminal, "trilith cat photos/numbers --dir /backup/d1 | cmp - numbers")
            terminal.follow(DRIVES, "To a server", "From a server", "Check the data")
            prepare(terminal, "trilith cat photos/numbers | cmp - numbers")


def test_a_cluster_changes_its_disks(folder):
    with (
        LocalCluster(init_cluster(folder / "data")),
        Terminal(folder, {"/mnt": folder / "mnt"}, env={"TRILITH_DIR": str(folder / "data")}) as terminal,
    ):
        prepare(terminal, "mkdir -p /mnt/d4", "seq 500000 > numbers", "trilith put numbers default/numbers")
        terminal.follow(DRIVES, "To a cluster")
        stop, *replace = steps(DRIVES, "In a cluster")
        terminal.type(stop)
        prepare(terminal, "mv data/chunk-2 old-drive", "mkdir data/chunk-2")
        for step in replace:
            terminal.type(step)
        terminal.follow(DRIVES, "From a cluster", "Rebalance", "Check the data")
        prepare(terminal, "trilith cat default/numbers | cmp - numbers")


def test_capacity_and_redundancy(folder):
    with (
        LocalCluster(init_cluster(folder / "data", ClusterOptions(chunkds=9))),
        Terminal(folder, env={"TRILITH_DIR": str(folder / "data")}) as terminal,
    ):
        prepare(terminal, "trilith bucket add photos", "trilith user add ann", "seq 500000 > backup.tar")
        terminal.follow("docs/run/capacity.md")
        # The last section changes the default scheme.
        terminal.follow(
            "docs/run/redundancy.md", "Storage classes", "Compression", "Number of copies", "Erasure coding"
        )


@NEEDED
def test_certificates_and_proxies(site):
    (server,) = site.hosts(1)
    server.init("--apis=1")
    server.up()
    with Terminal(site.mode.root / "home", env={"TRILITH_DIR": str(server.folder)}, enter=server.enter) as terminal:
        prepare(
            terminal,
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=s3.example.com"
            " -addext subjectAltName=DNS:s3.example.com -out fullchain.pem -keyout privkey.pem",
        )
        certificates = "Let the cluster issue the certificate", "Give Trilith a certificate", "Open the operator port"
        terminal.follow("docs/run/tls.md", *certificates, "Reverse proxy or load balancer", "Outgoing connections")


@NEEDED
def test_three_hosts_form_a_cluster_and_change_its_hosts(site):
    servers = {f"host{server.number}": server for server in site.hosts(5)}
    addresses = {f"10.0.0.{server.number}": server.address for server in servers.values()}
    with ExitStack() as stack:
        terminals = {}
        for name, server in servers.items():
            home = server.folder.parent
            replace = addresses | {"/srv/trilith": server.folder, "/mnt": home / "mnt"}
            terminals[name] = stack.enter_context(Terminal(home, replace, enter=server.enter))
            prepare(terminals[name], "mkdir -p /mnt/a /mnt/b")

        def follow(heading):
            for step in steps(HOSTS, heading):
                terminal = terminals[step.host]
                if "trilith join" not in step.shown:
                    terminal.type(step)
                    continue
                # An invitation waits in the background for the hosts that join with its token.
                prepare(terminal, f"{step.command} > invitation 2>&1 &")
                shown = terminal.replaced(step.shown)
                printed = wait(lambda: terminal.run("cat invitation")[1], lambda text: is_as_shown(text, shown))  # noqa: B023
                for other in terminals.values():
                    other.replace["TOKEN"] = re.search(r"trilith1\.\S+", printed)[0]

        follow("Create a cluster")
        follow("Add a host")
        servers["host1"].lose()
        follow("Replace a lost host")
        servers["host5"].wait_ok()
        follow("Decommission a host")
        assert {member["host"] for member in servers["host5"].wait_ok()["members"]} == {
            servers[name].address for name in ("host3", "host4", "host5")
        }
