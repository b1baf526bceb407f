"""What the checks of the whole product conclude from the files of a cluster."""

from types import SimpleNamespace

import trio

from chaos.combined.backups import BackupWorkload
from chaos.sim.whole.kept_objects import DurableObjectsClient
from chunkd.store.contents import list_replicas
from cluster.config import FILE_NAME
from tests.chunkd.chunk_files import as_chunk, set_revision
from tests.chunkd.daemon import open_disk
from tests.chunkd.modelled_disk import UnsyncedDisk
from tests.replicas import overwrite
from tests.seeded import random_bytes


def test_only_a_header_that_a_fault_has_hit_counts_as_corrupt_instead_of_missing(tmp_path, request):
    body, disks = random_bytes(5000), [tmp_path / drive / "disk" for drive in "abc"]
    for disk in disks:
        disk.parent.mkdir()
        store = open_disk(disk.parent, UnsyncedDisk(), packs=True)
        request.addfinalizer(store.close)  # a closed pack has an index, which needs no headers
        set_revision(store, 1)
        assert store.put_many([as_chunk(body)], 1) == [None]
    kept = DurableObjectsClient(SimpleNamespace(seed=1, servers=[None], disks=lambda: disks))
    kept.bodies["/kept/1"], missing = body, ("/kept/1 is only in ['b', 'c']", "")
    assert kept.find_replica_problems() == ("", "")

    (replica,) = list_replicas(disks[0])
    overwrite(replica.path, replica.start, bytes(replica.offset - replica.start))
    assert kept.find_replica_problems() == missing
    kept.corrupted_replicas.append(replica)
    assert kept.find_replica_problems() == ("", "a record of /kept/1 has a corrupt header")
    replica.path.unlink()
    assert kept.find_replica_problems() == missing


async def test_the_backups_of_an_emptied_host_are_verified_once_it_has_joined_again(tmp_path, autojump_clock):
    config, commands = tmp_path / FILE_NAME, []

    async def run_command(_group, name, *_):
        commands.append((name, config.exists()))
        return 0, b"saved run one"

    backups = BackupWorkload(SimpleNamespace(directory=tmp_path, run_command=run_command, count=len), tmp_path)
    config.touch()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(backups.run)
        await trio.sleep(1)
        config.unlink()
        nursery.cancel_scope.cancel()
        with trio.CancelScope(shield=True):
            await trio.sleep(10)
        config.touch()
    assert commands == [(name, True) for name in ("add", "list", "verify", "add")]
