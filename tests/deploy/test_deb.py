"""The Debian package under systemd, with commands that an administrator types with `sudo`.

Most tests share one host. It begins with the package of the last release, which the fixture upgrades.
"""

import json
import os
import re
import shutil

import pytest

from tests.deploy.debian import ROOT
from tests.deploy.engine import call
from tests.deploy.systemd_host import booted, build_package, package_of_release
from tests.folders import DISK, short_folder
from tests.manual import runs, steps
from tests.stored.releases import RELEASES

pytestmark = pytest.mark.skipif(
    os.getuid() != 0 or not shutil.which("systemd-nspawn"), reason="needs root and `.ci/packages deploy`"
)

PAGE = "docs/install.md"
HOME = "/var/lib/trilith"
PYTHON = "trilith-python"
INSTALL = "apt-get install --yes --reinstall --no-install-recommends"


@pytest.fixture(scope="module")
def packages():
    """A folder with a `checkout`, and with the `old` and the `new` package."""
    with short_folder(DISK) as folder:
        folder.chmod(0o755)
        shutil.copytree(package_of_release(RELEASES[-1].commit), folder / "old")
        for name in call("git", "-C", ROOT, "ls-files", ":!tests").splitlines():
            (folder / "checkout" / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, folder / "checkout" / name)
        build_package(folder / "checkout", folder / "new", steps(PAGE, "Debian package")[:2])
        (folder / "checkout/dist").symlink_to("../new")
        yield folder


@pytest.fixture(scope="module")
def upgraded_host(packages):
    with booted(packages) as made:
        upgrade_from_last_release(made)
        yield made


def upgrade_from_last_release(host):
    host(f"""
        {INSTALL} /mnt/dist/old/*.deb
        cd /; sudo -u trilith trilith init {HOME} --port 443 --transport tcp
        chmod 600 {HOME}/cluster.toml  # as under the unit's umask
        systemctl enable --now trilith
        seq 9999 | trilith put - default/key --dir {HOME}
        trilith settings set s3.domains=old.example --dir {HOME} || true
        chown root {HOME}/cluster.toml  # as that command does, unless the service wrote the file last
    """)
    before = main_pid(host)
    host(f"{INSTALL} /mnt/dist/new/*.deb")
    assert main_pid(host) not in (before, "0")
    host("apt-get purge --yes --auto-remove python3")
    host(f"{PYTHON} -Bc 'import bonsai, confluent_kafka, nats, opentelemetry.sdk, pika'")
    assert host("ls /usr/lib/trilith").split() == ["bin", "lib"]
    host(f"{INSTALL} curl")  # after that check, because curl brings libldap


@pytest.fixture
def host(upgraded_host):
    """The shared host, whose service must stay whole."""
    yield (host := upgraded_host)
    assert host(f"find {HOME} ! -user trilith; find /tmp -name 'trilith-input-*'") == ""
    host.retry("trilith cat default/key | cmp - <(seq 9999)")


def main_pid(host, unit="trilith"):
    return host(f"systemctl show --value --property MainPID {unit}").strip()


def assert_unprivileged(host, pid):
    uid, status = host("id -u trilith").strip(), host(f"cat /proc/{pid}/status")
    assert "\t".join(["Uid:", *[uid] * 4]) in status
    assert "CapPrm:\t0000000000000400" in status, "only low ports"
    return status


def new_drive(host, point):
    host(f"mkdir -p {point}; mount -t tmpfs -o mode=755,size=8g tmpfs {point}; mkdir -m 700 {point}/lost+found")


@runs(PAGE, "systemd", "Debian package")
@runs("docs/use/edge.md", "sudo install")
def test_a_new_host_is_set_up_by_the_manual_with_pip_and_then_with_the_package_and_an_edge(packages):
    with booted(packages) as host:
        host("ln -s /mnt/python/bin/python3 /usr/local/bin/python3.15")
        host.follow(steps(PAGE, "systemd"), "/mnt/dist/checkout")
        assert_unprivileged(host, main_pid(host))
        host("date | sudo /opt/trilith/bin/trilith put - default/key", "ann")
        host("systemctl disable --now trilith; rm -r /etc/systemd/system/trilith.service /{opt,srv}/trilith")
        host("userdel trilith")

        host.follow(steps(PAGE, "Debian package")[2:], "/mnt/dist/checkout")
        assert_unprivileged(host, main_pid(host))
        host(f"""
            {INSTALL} curl; trilith bucket set default --access public-read; seq 9999 | trilith put - default/key
            trilith edge add near > ~ann/token.txt; mkdir -p /etc/trilith; cd /etc/trilith
            openssl req -x509 -newkey rsa:2048 -noenc -keyout - -subj /CN=edge -addext subjectAltName=IP:127.0.0.2 \
              > edge.pem
        """)
        host.follow(steps("docs/use/edge.md", "sudo install"))
        host("curl --fail --cacert /etc/trilith/edge.pem https://127.0.0.2/default/key | cmp - <(seq 9999)")


def test_the_service_runs_in_its_sandbox_and_commands_find_it(host):
    status = assert_unprivileged(host, main_pid(host))
    assert {"NoNewPrivs:\t1", "Seccomp:\t2", "CapBnd:\t0000000000000400"} <= {*status.splitlines()}
    host.retry("trilith status --strict")
    assert f"using the cluster in {HOME}" in host("sudo trilith status", "ann")
    host("sudo -u trilith trilith ls", "ann")
    host("ls /usr/share/man/man1/trilith.1.gz /usr/share/bash-completion/completions/trilith")


def test_the_python_of_the_package_uses_the_openssl_certificates_and_time_zones_of_debian(host):
    script = """
import ssl, zoneinfo
assert ssl.create_default_context().get_ca_certs()
zoneinfo.ZoneInfo("Europe/Paris")
print(*{line.split()[-1] for line in open("/proc/self/maps") if "libssl" in line})
"""
    assert re.fullmatch(r"/usr/lib/\w+-linux-gnu/libssl\.so\.3\n", host(f"{PYTHON} -Bc '{script}'"))
    assert "--node NAME" in host(f"{PYTHON} -P -m chunkd --help")


def test_the_libraries_of_another_python_do_not_reach_a_cluster(host):
    host(
        f"""
        for folder in other $({PYTHON} -m site --user-site); do mkdir -p $folder; echo 1/0 > $folder/trio.py; done
        export PYTHONPATH=~/other TRILITH_DIR=~/isolated
        trilith up --detach --members 1 --chunkds 1 --apis 1 --port 0 --admin-port 0
        trilith down; rm -r other .local isolated
        """,
        "ann",
    )


@pytest.mark.parametrize(
    "line", ["status", "settings set s3.region=a", f"up {HOME}", f"down {HOME}", f"recover {HOME}"]
)
def test_another_user_is_refused_with_the_remedy(host, line):
    assert "belongs to user trilith; run this command with sudo" in host.refusal(f"trilith {line}", "ann")


def test_the_service_restarts_with_what_root_has_changed(host):
    host("""
        umask 077; mkdir -p /etc/letsencrypt/{live,archive}; cd /etc/letsencrypt/archive
        openssl req -x509 -newkey rsa:2048 -noenc -keyout key.pem -out chain.pem -subj /CN=s3 \
          -addext subjectAltName=IP:127.0.0.2
        ln -s ../archive/{key,chain}.pem ../live; echo a-new-secret > ~/secret
    """)
    for line in (
        "key rotate-root --secret-key-file /root/secret",
        "cluster-key rotate",
        "metrics scrape-config",
        "check",
        "member replace meta-2 --yes",
        "settings set s3.domains=new.example audit.directory=/var/log/trilith/audit",
        "certificate set /etc/letsencrypt/live/chain.pem /etc/letsencrypt/live/key.pem",
    ):
        host(f"sudo trilith {line}", "ann")
    host("systemctl restart trilith")
    host("curl --fail --cacert /etc/letsencrypt/live/chain.pem https://127.0.0.2/minio/health/live")
    assert "new.example" in host("trilith settings list")
    host.retry("trilith bucket set default --versioning; grep -r default /var/log/trilith/audit")


def test_root_writes_its_own_output_and_restores_it_for_the_owner(host):
    host(
        "trilith user add bob; trilith get default/key got; trilith export --secrets secrets; "
        "echo chosen-for-the-backups > password; trilith backup add saved --metadata-only --password-file password"
    )
    assert {*host("stat -c %U got saved secrets/*").split()} == {"root"}
    assert "FileExists" in host.refusal("trilith backup add saved --metadata-only")
    assert "outside /root" in host.refusal("trilith backup add /root/full")
    host(f"""
        cp {HOME}/cluster.key .; install -d -o trilith /srv/{{file,full}}
        trilith backup add /srv/backup --every 1d; trilith backup remove /srv/backup
        trilith backup restore saved /srv/file --password-file password --members 1
        trilith backup restore /srv/backup /srv/full --cluster-key-file cluster.key --disk=/srv/disks/{{a,b}} \
          --members 1 --admin-port 0
        trilith settings set s3.region=eu-west-1 --dir /srv/full
        trilith down /srv/full; rm -r /srv/full/meta-1
        trilith recover /srv/full --yes --cluster-key-file cluster.key
        trilith cat default/key --dir /srv/full | cmp - got
    """)
    assert_unprivileged(host, "$(cat /srv/full/run/supervisor.pid)")
    host("trilith down /srv/full")
    assert host("find /srv/{file,full,disks/*,backup/*} ! -user trilith") == ""


def test_root_adds_and_replaces_a_new_drive_and_the_journal_has_the_warnings(host):
    new_drive(host, "/mnt/b")
    host("trilith disk add /mnt/b --plan; test -O /mnt/b")
    host("trilith disk add /mnt/b --name b; trilith process stop b --force; umount --lazy /mnt/b")
    host.retry("journalctl --unit trilith --priority warning | grep disk_down")
    assert '"request"' not in host("journalctl --unit trilith")
    assert "WrongOwner" in host.refusal("trilith disk replace b"), "a mount point without its drive stays with root"
    new_drive(host, "/mnt/b")
    host("trilith disk replace b")


def test_a_folder_outside_the_sandbox_is_refused_until_the_remedy_is_applied(host):
    for line in ("disk add /home/d", "backup add /home/d --every 1d", "settings set audit.directory=/home/d"):
        assert "ReadWritePaths=-/home/d" in host.refusal(f"trilith {line}")
    host("""
        mkdir /home/d; printf '[Service]\nReadWritePaths=-/home/d\n' | systemctl edit --stdin trilith
        systemctl restart trilith; trilith disk add /home/d
    """)


def test_links_in_the_folder_lead_root_nowhere(host):
    host("mkdir /etc/empty; echo kept > /etc/kept")
    host("ln -s /etc/empty link; ln -s /etc/kept cluster.key.new", "trilith")
    for line in ("cluster-key add", f"backup add {HOME}/link/saved --metadata-only", f"init {HOME}/link/new"):
        host(f"trilith {line} || true")
    host(f"rm -f {HOME}/link {HOME}/cluster.key.new")
    assert host("ls -A /etc/empty; cat /etc/kept") == "kept\n"


def test_files_of_root_are_named_with_the_remedy(host):
    host(f"systemctl stop trilith; cd {HOME}; chown root cluster.toml; chmod 600 cluster.toml")
    assert host("systemctl show --value --property Result trilith") == "success\n"
    for line in (f"trilith up {HOME}", "trilith settings list", "sudo -u trilith trilith status"):
        assert f"cluster.toml in {HOME}, which root owns; run `sudo chown -R trilith {HOME}`" in host.refusal(line)
    host(f"chown -R trilith {HOME}; systemctl start trilith")


def test_a_server_of_root_runs_as_the_owner_of_its_drives(host):
    host("""
        install -d -o trilith /srv/d{1,2}
        systemd-run --unit=drives --service-type=notify trilith server /srv/d{1,2} --address 127.0.0.1:81
        chown root:trilith /srv/d{1,2}; chmod g+w /srv/d{1,2}  # as with fsGroup
        trilith settings set s3.region=eu-west-1 --dir /srv/d2; grep eu-west-1 /srv/d1/cluster.toml
    """)
    assert_unprivileged(host, main_pid(host, "drives"))
    host("trilith down /srv/d1")
    assert host("find /srv/d?/* ! -user trilith") == ""


def test_an_upgrade_restarts_the_unit_of_an_edge_too(host):
    host("""
        install -d -o trilith /srv/edge; trilith edge add near --origin http://127.0.0.1:443 > /srv/edge/token
        trilith service /srv/edge --edge '--port 80 --size 1GiB' > /etc/systemd/system/edge.service
        trilith bucket set default --access public-read; systemctl start edge
    """)
    before = [main_pid(host, unit) for unit in ("trilith", "edge")]
    host(f"{INSTALL} /mnt/dist/new/*.deb")
    assert {main_pid(host, unit) for unit in ("trilith", "edge")}.isdisjoint([*before, "0"])
    host("curl --fail http://127.0.0.1/default/key | cmp - <(seq 9999); systemctl stop edge; trilith edge remove near")


def test_after_pip_each_process_restarts_before_it_would_mix_versions(host):
    ours = "export TRILITH_DIR=~/store PATH=/opt/pip/bin:$PATH;"
    install = "/opt/pip/bin/pip install --quiet /mnt/dist/new/*.whl"

    def pids():
        found = json.loads(host(f"{ours} trilith status --json", "ann"))["processes"]
        return {one["name"]: one["pid"] for one in found}

    for address in ("192.0.2.1", "192.0.2.2"):
        call("nsenter", f"--target={host.pid}", "--net", "ip", "address", "replace", address, "dev", "lo")
    host(f"/mnt/python/bin/python3 -m venv /opt/pip; {install}")
    host(f"{ours} trilith up --detach --members 1 --copies 1 --port 9100 --admin-port 9101 --address 192.0.2.1", "ann")
    host(f"{ours} trilith metrics scrape-config", "ann")
    before = pids()
    host(f"{install} --force-reinstall --no-deps")
    host.retry('curl --fail --oauth2-bearer "$(cat ~ann/store/metrics.token)" http://127.0.0.1:9101/metrics')
    host("grep program_replaced ~ann/store/run/api-1.log")
    host(f"{ours} trilith up --detach --address 192.0.2.2", "ann")  # for which the supervisor imports modules
    host("grep 'another version' ~ann/store/run/supervisor.out")
    assert pids()["supervisor"] == before["supervisor"]
    host(f"{ours} trilith down", "ann")
