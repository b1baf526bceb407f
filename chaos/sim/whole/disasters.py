"""Disasters with which some seeds finish: a healthy cluster is lost, and an operator follows the manual on its first
host."""

import os
import re
import shutil
from pathlib import Path

import trio

from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from chaos.sim.simulate_whole import OTHER_DRIVES
from chaos.sim.whole.cluster import Cluster
from chaos.sim.whole.kept_objects import BUCKET
from cluster.exit_codes import CommandExit
from cluster.text import plural

MIRROR_CATCH_UP_S = 2.0
"""How long to wait for the metadata mirrors to catch up. It is twice the time by which a mirror may lag."""

RESTORE_DRIVES_MAX = 6

START_S = 5.0
"""The time that a server gets after its start to repair itself and to elect a metadata leader."""


def backup(cluster: Cluster) -> None:
    """Cut the power as soon as a full backup is reported as successful, erase all other drives, and restore the cluster
    from the backup."""
    server = cluster.servers[0]
    drive, key = cluster.new_drive(server.host, "usb"), save_cluster_key(cluster.directory)
    saved = drive.folder / "saved"
    _run_trilith(cluster, "backup", "add", saved, "--dir", server.folder)
    if WORLD.random.random() < 0.5:
        _restore_objects_and_repair_backup(cluster, saved)
    _power_off_and_boot_first_host(cluster)
    for lost in server.drives:
        lost.erase()
    disks = [f"--disk={cluster.new_drive(server.host, f'new-{number}').folder}" for number in range(4)]
    _run_trilith(cluster, "backup", "restore", saved, server.folder, key, *disks)


def restore_onto_other_drives(cluster: Cluster) -> None:
    """Lose all drives of a server, restore a full backup onto another number of unequal drives, and start the server
    on them."""
    server, saved = cluster.servers[0], cluster.new_drive(cluster.servers[0].host, "usb").folder / "saved"
    key, options = save_cluster_key(cluster.directory), server.command[-1:]
    _run_trilith(cluster, "backup", "add", saved, "--dir", server.folder)
    _power_off_and_boot_first_host(cluster)
    for lost in server.drives:
        cluster.erase(lost)
    count = WORLD.random.randint(cluster.drives_needed, RESTORE_DRIVES_MAX)
    server.drives = [cluster.new_drive(server.host, f"new-{number}") for number in range(count)]
    cluster.make_drives_unequal(server.drives)
    cluster.directory, folders = server.folder, [drive.folder for drive in server.drives]
    cluster.count(f"restores onto {plural(count, 'drive')}")
    _run_trilith(cluster, "backup", "restore", saved, "--server", *folders, key)
    server.command = ["server", *folders, *options]
    WORLD.start_thread(server.keep_server_command_running)
    WORLD.sleep(2 * START_S)
    trio.run(cluster.status)  # the paused server has not converted its objects yet, and must not promise too much
    for words in (("resume", "--yes"), ("bucket", "add", "after-the-restore")):
        _run_trilith(cluster, *words, "--dir", server.folder)


def _restore_objects_and_repair_backup(cluster: Cluster, saved: Path) -> None:
    """Restore deleted objects from the backup. Then flip a bit in one of its files, and run the backup again to repair
    the file."""
    own = f"--dir={cluster.directory}"
    _run_trilith(cluster, "rm", "--recursive", "--partial-name", f"{BUCKET}/1", own)
    _run_trilith(cluster, "backup", "get", saved, BUCKET, "--into", BUCKET, own)
    files = sorted(file for file in saved.glob("*/**/*") if file.is_file() and file.stat().st_size)
    with (rotten := WORLD.random.choice(files)).open("r+b") as opened:
        at = WORLD.random.randrange(rotten.stat().st_size)
        cluster.transcript.record(f"a bit flips in {rotten} at offset {at}")
        os.pwrite(opened.fileno(), bytes([os.pread(opened.fileno(), 1, at)[0] ^ 1]), at)
        os.fsync(opened.fileno())
    _run_trilith(cluster, "backup", "add", saved, "--read", "--keep=1", own)


def recovery(cluster: Cluster) -> None:
    """Destroy the quorum of metadata members, and run `trilith recover`.

    A cluster of three hosts loses two of them. A single host loses the folders of all members, so that only its
    metadata mirrors remain.
    """
    server = cluster.servers[0]
    WORLD.sleep(MIRROR_CATCH_UP_S)
    members = [one for drive in server.drives for one in drive.folder.glob("meta-*/") if len(cluster.servers) == 1]
    # With three hosts, `members` is empty, and the recovery is incomplete because the disks of the two lost hosts are
    # missing.
    expected = CommandExit.OK if members else CommandExit.INCOMPLETE
    _power_off_and_boot_first_host(cluster)
    for folder in members:
        shutil.rmtree(folder)
    _run_trilith(cluster, "recover", server.folder, "--yes", expected=expected)


def metadata_repair(cluster: Cluster) -> None:
    """Flip a bit in the database or the journal of the only member, and restart the server so that it repairs
    itself."""
    command = cluster.servers[0].command
    _store_and_corrupt_inline_object(cluster, WORLD.random.choice(("meta-1/store/*", "meta-1/journal/*")))
    cluster.servers[0].start_command(*command)
    WORLD.sleep(START_S)


def salvage(cluster: Cluster) -> None:
    """Damage one object in all copies of the metadata, by one bit or beyond repair, and run `trilith recover`. No other
    bucket may be affected."""
    _store_and_corrupt_inline_object(cluster, "**/*", WORLD.random.choice((b"T", bytes(12), bytes(12))))
    _run_trilith(cluster, "recover", cluster.directory, "--yes", expected=CommandExit.INCOMPLETE)


def _store_and_corrupt_inline_object(cluster: Cluster, pattern: str, damage: bytes = b"T") -> None:
    """Store an inline object, cut the power, and overwrite the object's first bytes in all files that match
    `pattern`."""
    _run_trilith(cluster, "bucket", "add", "spare", "--dir", cluster.directory)
    for key in "abc":
        (file := Path("tmp", key)).write_text(f"the spare object {key}")
        _run_trilith(cluster, "put", file, f"spare/{key}", "--dir", cluster.directory)
    WORLD.sleep(MIRROR_CATCH_UP_S)
    _power_off_and_boot_first_host(cluster)
    for file in sorted(filter(Path.is_file, cluster.directory.glob(pattern))):
        with file.open("r+b") as opened:
            for found in re.finditer(b"the spare object b", opened.read()):
                os.pwrite(opened.fileno(), damage, found.start())


def save_cluster_key(folder: Path) -> str:
    """Copy the cluster key of a cluster folder, and return the option that gives the copy to a restore."""
    (key := Path("tmp", "cluster.key").absolute()).touch(0o600)
    key.write_bytes((folder / key.name).read_bytes())
    return f"--cluster-key-file={key}"


def _power_off_and_boot_first_host(cluster: Cluster) -> None:
    cluster.transcript.record("the cluster is lost: all hosts lose power")
    for server in cluster.servers:
        server.command = []
        server.cut_power()
    del cluster.servers[1:]
    WORLD.sleep(1)
    boot(cluster.servers[0].host)


def _run_trilith(cluster: Cluster, *words: object, expected: int = CommandExit.OK) -> None:
    code, output = cluster.servers[0].run_command(*words)
    if code != expected:
        cluster.transcript.finish_seed(
            f"disaster: `trilith {words[0]}` exited with the unexpected code {code}: {output.decode()[-600:]}"
        )


BY_NAME = {
    "backup": backup,
    OTHER_DRIVES: restore_onto_other_drives,
    "recovery": recovery,
    "self-repair": metadata_repair,
    "salvage": salvage,
}
"""The disasters, keyed by the names that the option `--with` accepts."""
