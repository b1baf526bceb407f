"""The commands of docs/install.md and of the pages in docs/run that set up a store, run as they are printed."""

import os
import re
from contextlib import ExitStack

import pytest

from cluster.local.create import ClusterOptions
from cluster.ports import free_loopback_ports
from tests.clients.environments import environment
from tests.driver import NEEDED, wait
from tests.long_timeouts import init_cluster
from tests.manual import ROOT, replaced, runs, steps, typed
from tests.probe.mounted_drives import Drives
from tests.probe.transcripts import Terminal, is_as_shown, on_cluster
from tests.replicas import replicas_below

pytestmark = pytest.mark.probe

SERVER, DRIVES, HOSTS, OPERATE, TLS, FAULTS = (
    f"docs/run/{name}.md" for name in ("server", "drives", "hosts", "operate", "tls", "troubleshooting")
)
INSTALL, ENCRYPTION, RECOVERY = "docs/install.md", "docs/access/encryption.md", "docs/protect/recovery.md"
TB = 10**12


@pytest.mark.clients
@runs(INSTALL, "Install")
@runs(OPERATE, "trilith up", "trilith down")
@runs("docs/python.md")
def test_install_start_stop_and_upgrade(folder):
    port, admin_port = free_loopback_ports(2)
    replace = {"--detach": f"--detach --port {port} --admin-port {admin_port}"}
    replace |= {"/srv/trilith": "~/store", "/path/to/checkout/of/trilith": ROOT}
    of_pip = {name: value for name, value in os.environ.items() if name.startswith("PIP_")}
    with Terminal(
        folder, replace, env=of_pip | {"PIP_NO_COMPILE": "0"}, programs=[environment("pipx").parent]
    ) as terminal:
        terminal.callback(terminal.run, "trilith down")
        terminal.prepare(f"cd {ROOT}", "unset XDG_STATE_HOME", "PATH=~/.local/bin:$PATH")
        terminal.follow(INSTALL, "Install")
        assert terminal.prepare("type -p trilith") == f"{folder}/.local/bin/trilith\n"
        terminal.follow(OPERATE, "trilith up")
        terminal.prepare("trilith up --detach")
        terminal.follow(OPERATE, "trilith down")
        terminal.prepare("trilith cat default/README.md | cmp - README.md")

        terminal.prepare("cd", "python -m venv venv", ". venv/bin/activate")
        terminal.follow("docs/python.md")
        assert terminal.prepare("python -c 'import trilith; print(trilith.__file__)'").startswith(f"{folder}/venv")


@runs(SERVER, "Start", "Several drives", "Copy a server")
@runs(DRIVES, "To a server", "From a server", "Check the data")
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
            terminal.prepare("mkdir /backup")
            terminal.follow(SERVER, "Start", "Several drives")
            terminal.prepare("seq 500000 > numbers", "trilith put numbers photos/numbers")
            terminal.follow(SERVER, "Copy a server")
            terminal.prepare("trilith cat photos/numbers --dir /backup/d1 | cmp - numbers")
            terminal.follow(DRIVES, "To a server", "From a server", "Check the data")
            terminal.prepare("trilith cat photos/numbers | cmp - numbers")


@runs(ENCRYPTION, "Protect the drives with a master key")
@runs(RECOVERY, "Disaster recovery")
def test_a_server_with_a_master_key_is_recovered_from_one_drive(folder):
    [port] = free_loopback_ports(1)
    replace = {"/mnt": folder / "mnt", "/etc/trilith": folder}
    replace |= {"/mnt/drive1": folder / "mnt/d2", "/mnt/drive2": folder / "mnt/d1"}  # d1 has the metadata
    variables = {"MINIO_ADDRESS": f"127.0.0.1:{port}", "TRILITH_DIR": f"{folder}/mnt/d1"}
    with Drives(folder) as drives:
        for number in (1, 2):
            drives.mount(f"mnt/d{number}", "tmpfs", 4 * TB)
        with Terminal(folder, replace, env=variables, enter=drives.enter) as terminal:
            terminal.follow(ENCRYPTION, "Protect the drives with a master key")
            terminal.prepare("export TRILITH_MASTER_KEY_FILE=/etc/trilith/master.key", "seq 500000 > numbers")
            terminal.prepare("trilith bucket add secret --encrypt", "trilith put numbers secret/numbers")
            terminal.stop_server()
            terminal.prepare("find /mnt/d1 -mindepth 1 -delete")
            terminal.follow(RECOVERY, "Disaster recovery")
            terminal.prepare("trilith server /mnt/d1 /mnt/d2", "trilith cat secret/numbers | cmp - numbers")


def test_the_status_stops_warning_once_the_cluster_key_is_on_another_drive(folder):
    warning, variables = "cluster.key is on a drive with data", {"TRILITH_DIR": f"{folder}/d1/data"}
    with Drives(folder) as drives, Terminal(folder, {}, env=variables, enter=drives.enter) as terminal:
        for name in ("d1", "keys"):
            drives.mount(name, "tmpfs", 4 * TB)
        terminal.callback(terminal.run, "trilith down")
        terminal.prepare("trilith up --detach --port 0 --admin-port 0", "seq 500000 > numbers")
        terminal.prepare("trilith bucket add secret --encrypt", "trilith put numbers secret/numbers")
        terminal.prepare(f"trilith status | grep '{warning}'", "trilith down", "mv d1/data/cluster.key keys")
        terminal.prepare(f"""sed -i 's|^cluster_key = .*|cluster_key = "{folder}/keys/cluster.key"|' d1/data/*.toml""")
        terminal.prepare("trilith up --detach", "trilith cluster-key rotate")
        terminal.prepare(
            "trilith cat secret/numbers | cmp - numbers", "! find d1 -name '*.key' -not -path '*/tls/*' | grep ."
        )
        terminal.prepare("trilith status > status", "grep '  ok  ' status", "! grep 'a drive with data' status")
        # A host keeps this key there if the folder of the cluster key is read-only.
        terminal.prepare("mkdir -p d1/data/tls", "head -c 32 /dev/urandom > d1/data/tls/recipient.secret")
        terminal.prepare("trilith status | grep 'tls/recipient.secret reveals.*set a master key'")
        terminal.prepare(
            "cp d1/data/tls/recipient.secret keys", "cp keys/{*.key,*.secret} d1/data", "trilith status > status"
        )
        for name in ("tls/recipient.secret", "data/recipient.secret", "data/cluster.key"):
            terminal.prepare(f"grep '{name} reveals.*it is unused' status")
        # A master key wraps the other files, but not the copy of the cluster key that the owner has left behind.
        terminal.prepare("trilith down", "openssl rand -base64 32 > master")
        with_master_key = "TRILITH_MASTER_KEY_FILE=$PWD/master trilith up --detach"
        terminal.prepare(with_master_key, "trilith status --all > status")
        terminal.prepare("grep 'the master key .* wraps' status", "! grep recipient.secret status")
        terminal.prepare("grep 'data/cluster.key reveals.*it is unused' status")
        # Nor can it wrap a key in a read-only folder.
        terminal.prepare("trilith down", "mkdir d1/keys", "mv d1/data/cluster.key d1/keys")
        terminal.prepare("ln -s $PWD/d1/keys/cluster.key d1/data", "mount --bind -o ro d1/keys d1/keys")
        terminal.prepare("""sed -i 's|^cluster_key = .*|cluster_key = "cluster.key"|' d1/data/cluster.toml""")
        terminal.prepare(with_master_key, "trilith status > status", "! grep 'it is unused' status")
        terminal.prepare(f"grep '{warning}.*make its folder writable' status", "trilith down", "umount d1/keys")
        terminal.prepare(with_master_key, "trilith status > status", "! grep 'a drive with data' status")


@runs(DRIVES, "To a cluster", "In a cluster", "From a cluster", "Rebalance", "Check the data")
def test_a_cluster_changes_its_disks(folder):
    replace = {"/mnt/d2": folder / "data/chunk-2", "/mnt": folder / "mnt", "/dev/NEW": "-t tmpfs -o size=4T new"}
    replace |= {"sudo ": "", "trilith:": "root:"}
    variables = {"TRILITH_DIR": str(folder / "data")}
    with Drives(folder) as drives, Terminal(folder, replace, env=variables, enter=drives.enter) as terminal:
        terminal.callback(terminal.run, "trilith down")
        init_cluster(folder / "data")
        terminal.prepare("mv /mnt/d2 first", "mkdir /mnt/d2", "mount --bind first /mnt/d2", "trilith up --detach")
        drives.mount("mnt/d4", "tmpfs", 4 * TB)
        terminal.prepare("seq 500000 > numbers", "trilith put numbers default/numbers")
        terminal.follow(DRIVES, "To a cluster")
        terminal.follow(DRIVES, "In a cluster", "From a cluster", "Rebalance", "Check the data")
        terminal.prepare("trilith cat default/numbers | cmp - numbers")


OTHER_FAULTS = ("When something breaks", "An API process or a steward is down", "Replicas share a host or a drive")


@runs(FAULTS, *OTHER_FAULTS, "A node is slow", "Chunks are lost")
@runs(HOSTS, "Replace a member")
def test_the_remedies_that_the_runbook_test_leaves_out(folder):
    with on_cluster(folder, ClusterOptions(chunkds=4)) as terminal:
        terminal.replace |= {"/srv/trilith": folder / "data", "/mnt/backup": folder / "backup"}
        terminal.prepare("seq 500000 > numbers", "trilith put numbers default/numbers")
        terminal.follow(FAULTS, "When something breaks", "Replicas share a host or a drive", "A node is slow")
        terminal.follow(HOSTS, "Replace a member")

        terminal.prepare("trilith process stop api-1")
        status, start = steps(FAULTS, "An API process or a steward is down")
        terminal.type(status._replace(shown="...\n...api-1...\n..."))
        terminal.type(start)

        terminal.prepare("TRILITH_BACKUP_PASSWORD=a-long-password trilith backup add /mnt/backup")
        for replica in replicas_below(folder / "data"):
            replica.unlink()
        check, repair = steps(FAULTS, "Chunks are lost")
        terminal.type(check._replace(shown="...\n...default/numbers...\n..."))
        terminal.type(repair)
        terminal.prepare("trilith cat default/numbers | cmp - numbers")


@runs("docs/run/capacity.md")
@runs("docs/run/redundancy.md")
def test_capacity_and_redundancy(folder):
    with on_cluster(folder, ClusterOptions(chunkds=9)) as terminal:
        terminal.prepare("trilith bucket add photos", "trilith user add ann", "seq 500000 > backup.tar")
        terminal.follow("docs/run/capacity.md")
        # The last section changes the default scheme.
        terminal.follow(
            "docs/run/redundancy.md", "Storage classes", "Compression", "Number of copies", "Erasure coding"
        )


CERTIFICATES = ("Let the cluster issue the certificate", "Give Trilith a certificate", "Open the operator port")


@NEEDED
@runs(TLS, *CERTIFICATES, "trilith settings set")
def test_certificates_and_proxies(site):
    (server,) = site.hosts(1)
    server.init("--apis=1")
    server.up()
    with Terminal(site.mode.root / "home", env={"TRILITH_DIR": str(server.folder)}, enter=server.enter) as terminal:
        terminal.prepare(
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=s3.example.com"
            " -addext subjectAltName=DNS:s3.example.com -out fullchain.pem -keyout privkey.pem",
        )
        terminal.follow(TLS, *CERTIFICATES, "trilith settings set s3.trusted_proxies", "Outgoing connections")


@NEEDED
@runs(HOSTS, "Create a cluster", "Add a host", "Replace a lost host", "Decommission a host")
@runs(FAULTS, "A host is lost")
def test_three_hosts_form_a_cluster_and_change_its_hosts(site):
    servers = {f"host{server.number}": server for server in site.hosts(5)}
    addresses = {f"10.0.0.{server.number}": server.address for server in servers.values()}
    with ExitStack() as stack:
        terminals = {}
        for name, server in servers.items():
            home = server.folder.parent
            replace = addresses | {"/srv/trilith": server.folder, "/mnt": home / "mnt"}
            terminals[name] = stack.enter_context(Terminal(home, replace, enter=server.enter))
            terminals[name].prepare("mkdir -p /mnt/a /mnt/b")

        def follow(heading):
            for step in steps(HOSTS, heading):
                terminal = terminals[step.host]
                invite(terminal, step) if "trilith join" in step.shown else terminal.type(step)

        def invite(terminal, step):
            """An invitation waits in the background for the hosts that join with its token."""
            terminal.prepare(f"{typed(step.command)} > invitation 2>&1 &")
            shown = replaced(step.shown, terminal.replace)
            printed = wait(lambda: terminal.run("cat invitation")[1], lambda text: is_as_shown(text, shown))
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

        servers["host3"].lose()
        [step] = steps(FAULTS, "A host is lost")
        terminals["host4"].prepare("export TRILITH_DIR=/srv/trilith")
        invite(terminals["host4"], step._replace(shown="...\n...trilith join trilith1...\n..."))
        terminals["host4"].prepare("kill $!")
