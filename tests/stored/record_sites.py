"""Records a store that was killed, a metadata backup, a cluster of three hosts, and a primary with its standby.

`RECORDED_PROGRAM` is the `trilith` of an earlier release, installed with its own `constraints.txt`. As root:

    RECORDED_PROGRAM=/tmp/bb3c8c7/.venv/bin/trilith .venv/bin/python -m tests.stored.record_sites killed-2 /tmp/work

| archive | has |
|---|---|
| `killed-N` | the folder `cluster` of release number N, whose database lacks most entries of its log |
| `backup-N` | the file `metadata.snapshot`, which is a metadata backup of `cluster-N` |
| `hosts-N` | the folders `1`, `2` and `3` of the hosts with these numbers in `chaos.harness.namespaces` |
| `standby-N` | the volumes `primary` and `standby` of two servers, on the hosts 1 and 2 |

Each of the other archives also has `contents.json`, which is what `contents.read_by_s3` returned before the stop.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

from chaos.harness.local_cluster import NO_USER_STATE_ENV
from chaos.harness.namespaces import connected_hosts, host_address, in_host_namespace
from tests.driver.standbys import wait_until_caught_up
from tests.long_timeouts import use_long_timeouts
from tests.polling import block_until, kill
from tests.stored import make, unpack, volumes
from tests.stored.contents import formatted, read_by_s3


def record_killed(parent, number):
    """A power cut may lose all transactions of the database since its last sync, and no entry of the log. So after
    SIGKILL, the database is put back as it was before the writes."""
    folder = parent / "cluster"
    database, early = folder / "meta-1/store/data.mdb", parent / "early.mdb"
    shape = "--members=1", "--chunkds=3", "--apis=1", "--port=0", "--admin-port=0"
    run("init", folder, *shape)
    use_long_timeouts(folder)
    run("up", folder, "--detach", "--port=0", "--admin-port=0")
    pids = {file.stem: int(file.read_text().split()[0]) for file in folder.glob("run/*.pid")}
    os.kill(pids["meta-1"], signal.SIGSTOP)
    subprocess.run(["cp", "--sparse=always", database, early], check=True)
    os.kill(pids["meta-1"], signal.SIGCONT)
    for fill in (make.fill_2,) if number > 1 else (make.fill, make.owners):
        fill(str(folder))
    write_contents(folder, parent, has_iam=number > 1)
    files = sorted(folder.glob("run/*.pid"), key=lambda file: file.stem != "supervisor")
    kill(int(file.read_text().split()[0]) for file in files)
    shutil.rmtree(folder / "run")
    early.replace(database)


def record_backup(parent, number):
    """Only the member runs, so the backup matches the disks of the stored cluster."""
    unpack(f"cluster-{number}", folder := parent / "cluster")
    (folder / "run").mkdir(mode=0o700)
    (password := folder / "password").write_text("chosen-for-the-backups")
    member = Path(make.PROGRAM).with_name("python"), "-P", "-m", "metaraft", "--node=meta-1"
    with subprocess.Popen([*member, "--config", folder / "cluster.toml"], stderr=subprocess.PIPE, text=True) as process:
        try:
            next(line for line in process.stderr if '"ready"' in line)
            run(
                *(("snapshot", "save") if number < 3 else ("backup", "add")),
                parent / "metadata.snapshot",
                *(("--metadata-only", f"--password-file={password}") if number >= 8 else ()),
                "--dir",
                folder,
            )
        finally:
            process.terminate()
    shutil.rmtree(folder)


def record_hosts(parent, _number):
    folders = {host: parent / str(host) for host in (1, 2, 3)}
    with connected_hosts(3):
        with in_host_namespace(1):
            run("init", folders[1], "--listen", host_address(1), "--apis=1")
            use_long_timeouts(folders[1])
            run("up", folders[1], "--detach")
            line = [make.PROGRAM, "node", "invite", "--hosts=2", "--dir", folders[1]]
            inviting = subprocess.Popen(line, stdout=subprocess.PIPE, text=True)
        token = next(found[1] for line in inviting.stdout if (found := re.search(r" join (\S+) ", line)))
        for host in (2, 3):
            with in_host_namespace(host):
                run("join", token, folders[host])
        assert inviting.wait() == 0
        with in_host_namespace(1):
            block_until(lambda: json.loads(make.trilith(folders[1], "status", "--json"))["state"] == "ok")
            make.fill(first := str(folders[1]))
            make.owners(first)
            make.fill_permissions(first)
            write_contents(folders[1], parent)
        for host, folder in folders.items():
            with in_host_namespace(host):
                run("down", folder)
            shutil.rmtree(folder / "run")


def record_standby(parent, _number):
    primary, standby = parent / "primary", parent / "standby"
    with connected_hosts(2), ExitStack() as running:
        running.enter_context(server(1, primary))
        with in_host_namespace(1):
            volumes.fill_volume(str(primary))
            token = make.trilith(primary, "standby", "add", "second", f"--origin=http://{host_address(1)}:9000")
        running.enter_context(server(2, standby, f"--standby={token.strip()}"))
        with in_host_namespace(1):
            block_until(lambda: "current" in make.trilith(primary, "standby", "list"))
            make.client(primary, "s3").put_object(Bucket="photos", Key="from the log", Body=make.LONG)
            write_contents(primary, parent)
        with in_host_namespace(2):
            wait_until_caught_up(SimpleNamespace(status=lambda: json.loads(make.trilith(standby, "status", "--json"))))


@contextmanager
def server(host, folder, *options):
    with in_host_namespace(host):
        line = [make.PROGRAM, "server", folder, "--console-address=:9001", *options]
        process = subprocess.Popen(line, env=os.environ | volumes.VARIABLES)
    with process:
        try:
            block_until((folder / "endpoints.json").exists)
            yield
        finally:
            process.terminate()
    assert process.returncode == 0


def write_contents(folder, parent, *, has_iam=True):
    found = read_by_s3(make.client(folder, "s3"), make.client(folder, "iam") if has_iam else None)
    (parent / "contents.json").write_text(formatted(found))


def run(*words):
    subprocess.run([make.PROGRAM, *words], check=True)


if __name__ == "__main__":
    name, work = sys.argv[1], Path(sys.argv[2])
    work.mkdir()
    os.environ |= NO_USER_STATE_ENV
    kind, release = name.split("-")
    record = {"killed": record_killed, "backup": record_backup, "hosts": record_hosts, "standby": record_standby}
    record[kind](work, int(release))
    make.pack(str(work), str(Path(__file__).with_name(f"{name}.tar.xz")))
