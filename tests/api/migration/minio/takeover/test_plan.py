"""How much space a move needs."""

import shutil
from collections import Counter

import pytest

from api.migration.minio.drives.kept_files import KeptFiles
from api.migration.minio.drives.survey import BucketScanTotals, ContentKind, ContentTotals, DriveScanResult
from api.migration.minio.takeover.findings import MinioDataAndSettings
from api.migration.minio.takeover.plan import TakeoverPlan
from cluster.limits import GIB
from cluster.planner.model import Redundancy

PLAIN = ContentKind("large", (1, 0), is_compressed=False, is_encrypted=False)
COMPRESSED_AND_ENCRYPTED = PLAIN._replace(is_compressed=True, is_encrypted=True)


@pytest.fixture
def plan_move(tmp_path, monkeypatch):
    """Plan the move of versions of 1 GiB. `contents` has their number and their GiB in MinIO, by kind."""

    def plan(contents, free_gib, *, linked_gib=0, drive_count=1):
        usage = shutil.disk_usage(tmp_path)._replace(total=20 * GIB, free=int(free_gib * GIB))
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
        found = DriveScanResult([BucketScanTotals("films")], largest_key=(GIB, "films/a"))
        for kind, (count, stored_gib) in contents.items():
            found.contents[kind] = ContentTotals(count, count, count * GIB, stored_gib * GIB, stored_gib * GIB)
            found.buckets[0].objects += count
        links = KeptFiles(Counter({"have hard links": linked_gib * GIB}), {"have hard links": "films/a"})
        kept = {tmp_path / f"d{number}": links for number in range(drive_count)}
        findings, folders = MinioDataAndSettings(None, found, {}, {}, {}, 0), [one / ".trilith" for one in kept]
        return TakeoverPlan(findings, folders, Redundancy(1, 0), moves=True, kept=kept)

    return plan


@pytest.mark.parametrize(
    ("linked_gib", "free_gib", "code"),
    [(0, 1.2, "NoRoom"), (0, 1.5, None), (3, 4.2, "NothingFreed"), (3, 4.5, None), (10, 10.5, None)],
)
def test_a_move_needs_space_for_what_it_cannot_free_but_never_more_than_a_copy(plan_move, linked_gib, free_gib, code):
    obstacle = plan_move({PLAIN: (10, 10)}, free_gib, linked_gib=linked_gib).find_obstacle()
    assert (obstacle and obstacle.code) == code


def test_data_that_shrinks_does_not_offset_data_that_grows(plan_move):
    contents = {PLAIN: (5, 10), COMPRESSED_AND_ENCRYPTED: (5, 1)}
    assert [plan_move(contents, free_gib).fits for free_gib in (5.2, 5.5)] == [False, True]


def test_more_free_space_never_makes_a_move_impossible(plan_move):
    fits = [plan_move({COMPRESSED_AND_ENCRYPTED: (4, 1)}, half / 2, drive_count=2).fits for half in range(1, 16)]
    assert fits == [False] * 8 + [True] * 7


@pytest.mark.parametrize(
    ("has_hard_drives", "scan_s", "time", "advises"),
    [
        (False, 30, "17 minutes", False),
        (True, 30, "4 hours on hard drives", True),
        (None, 30, "17 minutes, or 4 hours on hard drives", True),
        (False, 3600, "3 hours", True),
    ],
)
def test_the_plan_states_the_downtime_and_how_to_avoid_a_long_one(tmp_path, has_hard_drives, scan_s, time, advises):
    found = DriveScanResult([BucketScanTotals("mail", 500_000)], has_hard_drives=has_hard_drives, took_s=scan_s)
    findings = MinioDataAndSettings(None, found, {}, {}, {}, 0)
    text = "\n".join(TakeoverPlan(findings, [tmp_path / ".trilith"], Redundancy(1, 0), moves=False).describe())
    assert f"about {time}; clients get 503" in text
    assert ("import s3 URL --follow" in text) == advises
