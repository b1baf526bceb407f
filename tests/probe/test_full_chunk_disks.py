"""Full disks of chunk daemons: what is refused, what works, and how soon deleted objects free space for others."""

import os
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from tests.probe.full_chunk_disks import NOT_MOUNTED, Report

pytestmark = pytest.mark.probe


def fill(folder: Path, filling: str) -> Report:
    namespace = ["unshare", "--mount", *([] if os.getuid() == 0 else ["--map-root-user"])]
    program = [sys.executable, "-P", "-m", "tests.probe.full_chunk_disks", str(folder), filling]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])}
    done = subprocess.run([*namespace, *program], env=environment, capture_output=True, text=True, check=False)
    if done.returncode == NOT_MOUNTED:
        pytest.skip("tmpfs cannot be mounted here")
    assert done.returncode == 0, done.stderr
    return msgspec.json.decode(done.stdout, type=Report)


def test_a_full_cluster_takes_writes_again_when_objects_are_deleted(folder: Path) -> None:
    report = fill(folder, "objects")
    assert (report.with_one_full, report.replicas_with_one_full) == (201, 0)
    assert report.stored >= 10
    assert (report.refused_put, report.refused_part) == (507, 507)
    assert (report.read, report.listed, report.copied, report.small) == (200, 200, 201, 201)
    assert set(report.deleted) == {204}
    assert report.damaged == []
    assert not report.restarted


def test_a_cluster_full_of_failed_uploads_takes_writes_again(folder: Path) -> None:
    report = fill(folder, "orphans")
    assert report.failed_uploads >= 10
    assert report.refused_put == 507
    assert report.damaged == []
    assert not report.restarted


def test_disks_without_a_free_byte_compact_their_packs(folder: Path) -> None:
    report = fill(folder, "packs")
    assert (report.stored, report.refused_put, set(report.deleted)) == (320, 507, {204})
    assert report.damaged == []
    assert not report.restarted
