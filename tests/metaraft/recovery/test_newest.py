"""The newest state that some sources reach, also when they are damaged or have diverged."""

import os
import signal
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from cluster.errors import Corrupt
from metaraft.backup.backup_file import read_packed_host_settings, verify_backup_file
from metaraft.protocol.commands.steward import AcquireLease
from metaraft.rebuild.logs import LogPosition, ScannedLog
from metaraft.recovery.newest import rebuild_metadata_from_sources
from metaraft.recovery.sources import MetadataSource, examine_source, run_catching_damage
from metaraft.repair.surviving_files import SourceDatabase, SurvivingFiles
from metaraft.storage.quarantine import quarantine
from tests.metaraft.cluster import SMALL, cluster_folder
from tests.metaraft.metadata import put
from tests.metaraft.recovery.histories import BUCKET, log_of, write_member

LOG = log_of(BUCKET, *(put(f"k{number}", b"<%d>" % number * 300) for number in range(20)))


@pytest.fixture
def config():
    with cluster_folder(limits=replace(SMALL, journal_segment_bytes=8192)) as made:
        yield made


def rebuilt(config, *paths, name="file"):
    sources = [examine_source(MetadataSource("member" if path.is_dir() else "backup", path)) for path in paths]
    manifest = rebuild_metadata_from_sources(sources, b"setup", file := Path(config.base, name))
    assert (verify_backup_file(file)[0], read_packed_host_settings(file)) == (manifest, b"setup")
    return manifest, sources


def spoil(files, text):
    for file in files:
        file.write_bytes(file.read_bytes().replace(text, bytes(len(text))))


@pytest.mark.parametrize("applied", [0, 5])
def test_a_member_contributes_its_whole_journal_and_stays_unchanged(config, applied):
    folder, _ = write_member(config, 1, LOG, applied)
    before = {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()}
    assert rebuilt(config, folder)[0].set_hash == write_member(config, 2, LOG)[1]
    assert {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()} == before


def test_the_long_log_of_a_deposed_leader_loses_to_a_later_term(config):
    deposed, _ = write_member(config, 1, LOG, 4)
    later, wanted = write_member(config, 2, log_of(put("acknowledged"), after=LOG[:4], term=2))
    assert rebuilt(config, deposed, later)[0].set_hash == wanted


@pytest.mark.sample(every=4)
@pytest.mark.slow
@pytest.mark.parametrize("damage", ["row", "cut", "missing", "quarantined"])
def test_the_journal_of_a_member_with_a_damaged_database_extends_a_backup(config, damage):
    rebuilt(config, write_member(config, 1, LOG[:6])[0], name="backup")
    folder, wanted = write_member(config, 2, LOG)
    database = folder / "store" / "data.mdb"
    {
        "row": lambda: spoil([database], b"<9><9>"),
        "cut": lambda: os.truncate(database, 8192),
        "missing": database.unlink,
        "quarantined": lambda: quarantine(database.parent, "it differs"),
    }[damage]()
    manifest, (member, _) = rebuilt(config, folder, Path(config.base, "backup"))
    assert manifest.set_hash == wanted
    assert member.damage
    with pytest.raises(Corrupt, match="no source has usable metadata"):
        rebuild_metadata_from_sources([member], b"", Path(config.base, "none"))


def test_a_damaged_journal_counts_up_to_the_damage_which_is_reported(config):
    folder, _ = write_member(config, 1, LOG, 3)
    spoil(folder.glob("journal/*.segment"), b"<12><12>")
    manifest, [source] = rebuilt(config, folder)
    assert manifest.set_hash == write_member(config, 2, LOG[:14])[1]
    assert "invalid record" in source.damage


@pytest.mark.sample(every=10)
@pytest.mark.parametrize("seed", range(60))
def test_recovery_uses_each_valid_entry_and_keeps_what_repair_keeps(config, seed):
    draw, lost = Random(seed), []
    applied = [draw.randrange(1, len(LOG)) for _ in config.member]
    folders = [write_member(config, slot, LOG, count)[0] for slot, count in enumerate(applied, 1)]
    remains = SurvivingFiles(config)
    for slot, folder in enumerate(folders):
        lost.append(draw.sample(range(20), 10))
        for number in lost[-1]:
            spoil(folder.glob("journal/*.segment"), b"<%d>" % number * 2)
        remains.journals[slot] = ScannedLog("", config.cluster_id)
        remains.journals[slot].scan_journal(folder / "journal")
        if slot and draw.random() < 0.5:
            os.truncate(folder / "store/data.mdb", 8192)
        else:
            remains.databases.append(SourceDatabase("", LogPosition(1, applied[slot])))
    start = max(one.start.entry for one in remains.databases)
    holes = [number + 3 for number in range(20) if all(number in one for one in lost) and number + 3 > start]
    assert (
        rebuilt(config, *folders)[0].index
        == min([*holes, len(LOG) + 1]) - 1
        >= remains.list_rebuild_candidates()[0].route.end.entry
    )


@pytest.mark.parametrize("entry", [b"<12><12>", b"<19><19>"])
def test_a_journal_that_fails_at_its_second_read_costs_no_database_and_no_entry(config, entry):
    failing, whole = (
        examine_source(MetadataSource("member", write_member(config, slot, LOG, 3)[0])) for slot in (1, 2)
    )
    spoil(failing.path.glob("journal/*.segment"), entry)
    assert rebuild_metadata_from_sources([failing, whole], b"", Path(config.base, "file")).index == len(LOG)
    assert (bool(failing.damage), failing.start, whole.damage) == (True, whole.start, "")


def test_upkeep_is_no_change(config):
    log = log_of(BUCKET, put("a"), AcquireLease("steward-1", 0))
    source = examine_source(MetadataSource("member", write_member(config, 1, log)[0]))
    assert [source.summarize_changes_after_position(LogPosition(1, entry)) for entry in (2, 3)] == [
        (1, ["PutObject b/a"], True),
        (0, [], True),
    ]


def test_a_crash_while_a_database_is_read_is_damage():
    assert "SIGSEGV" in run_catching_damage(lambda: signal.raise_signal(signal.SIGSEGV), str)
