"""`trilith chaos measure scaling`, and the keys that it loads without Raft."""

import json
import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio
from click.testing import CliRunner

from api.operator.admin.action import connect_to_cluster
from chaos.__main__ import main
from chaos.bench import bulk_load
from chaos.bench.bulk_load import OBJECT_BYTES, BulkLoad
from chaos.bench.scaling import fits_on_disk
from chaos.harness.processes import ClusterProcesses
from cluster.limits import GIB, MIB
from metaraft.protocol.model import Usage
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.storage.database import Store
from metaraft.storage.member_folder import store_directory


def scaling(folder: Path, *arguments: str) -> tuple[dict[str, list[dict[str, Any]]], str]:
    file = folder / "report.json"
    done = CliRunner().invoke(
        main,
        ["measure", "scaling", *arguments, "--seconds=0.2", f"--folder={folder}", f"--json={file}"],
        catch_exceptions=False,
    )
    assert done.exit_code == 0, done.output
    assert list(folder.iterdir()) == [file]
    return json.loads(file.read_text()), done.stdout


@pytest.mark.probe
@pytest.mark.bench
def test_each_step_has_its_workloads_in_a_table(tmp_path: Path) -> None:
    arguments = "keys daemons apis --keys=1100,10 --daemons=4 --object-mib=1 --apis=2"
    report, text = scaling(tmp_path, *arguments.split())
    assert {
        name: [(row["step"], row["figure"]["name"].split()[0]) for row in rows] for name, rows in report.items()
    } == {
        "keys": [(keys, name) for keys in (10, 1100) for name in ("GET", "HEAD", "list", "PUT")],
        "daemons": [(4, "PUT"), (4, "GET")],
        "apis": [(2, "PUT"), (2, "GET")],
    }
    assert all(row["private_mib"] and row["figure"]["operations"] for rows in report.values() for row in rows)
    assert [len(table.splitlines()) for table in text.strip().split("\n\n")] == [10, 4, 4]
    assert {line.count("|") for line in text.splitlines() if line} == {10}


@pytest.mark.probe
@pytest.mark.bench
def test_a_size_gets_one_copy_or_is_skipped_if_space_is_short(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    usage = shutil.disk_usage(tmp_path)._make((10 * GIB, 0, 5 * GIB // 2 + 10 * MIB))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    report, _ = scaling(tmp_path, "sizes", "--sizes=1K,6M,1G", "--multipart-above-mib=5")
    assert [(row["figure"] and row["figure"]["name"], row["note"].partition(":")[0]) for row in report["sizes"]] == [
        ("PUT", ""),
        ("GET", ""),
        ("multipart", "one copy"),
        ("GET", "one copy"),
        (None, "skipped"),
    ]


def test_what_fits_leaves_the_free_space_that_members_need() -> None:
    assert [fits_on_disk(size * GIB, 250 * GIB, 70 * GIB) for size in (50, 60)] == [True, False]


@pytest.mark.parametrize("option", ["--keys=0", "--apis=1,,2", "--sizes=much"])
def test_an_invalid_step_is_a_usage_error(option: str) -> None:
    assert CliRunner().invoke(main, ["measure", "scaling", option]).exit_code == 2


@pytest.mark.probe
async def test_loaded_keys_have_the_right_usage_and_set_hash(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk_load, "KEYS_PER_TRANSACTION", 300)
    roles = ClusterProcesses(tmp_path)
    load = await BulkLoad.begin(roles)
    load.grow_to_key_count(1000)
    load.install_on_members()
    async with roles.running(), connect_to_cluster(roles.config) as (meta, _):
        found = await meta.read(GetBucket("default"), deadline=trio.current_time() + 30)
    assert found.usage == Usage(1000 * OBJECT_BYTES, 1000)
    for member in roles.config.member:
        with closing(Store.open(store_directory(roles.config, member), cluster_id=roles.config.cluster_id)) as store:
            assert store.verify_rows().rows > 1000
            assert store.revision >= 1000
