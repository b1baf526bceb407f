"""A start repairs damaged and copied files, says what it cannot prove, and changes nothing if it would lose changes."""

import errno
import itertools
import os
import shutil
import signal
from random import Random

import pytest

from cluster.errors import Corrupt, Refused, Unavailable
from metaraft.mirror.newer_state import NewerMirrorTracker
from metaraft.mirror.pair_records import Partner, write_partner
from metaraft.mirror.writer import read_mirror_metadata
from metaraft.rebuild.isolation import run_in_child_process
from metaraft.rebuild.logs import EntrySpan, LogPosition, join_spans_into_continuous_log
from metaraft.repair import diagnosis, install, surviving_files
from metaraft.repair.start import RESTARTS_MAX, repair_files_before_start, request_repair
from tests.metaraft.repair.histories import history_of, started

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")  # idle threads of other tests

DATABASE = "meta-1/store/data.mdb"


def damage(file, kind, random):
    content = bytearray(file.read_bytes())
    at = random.randrange(len(content.rstrip(b"\0")) or 1)
    match kind:
        case "flipped":
            content[at : at + 1] = [sum(content[at : at + 1]) ^ 1 << random.randrange(8)]
        case "zeroed":
            block = slice(at & -4096, (at & -4096) + 4096)
            content[block] = bytes(len(content[block]))
        case "cut":
            del content[at:]
    file.unlink() if kind == "deleted" else file.write_bytes(content)


def newest_segment(history, member="meta-1"):
    return max(history.root.glob(f"{member}/journal/*.segment"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "rounds", [1, pytest.param(3, marks=pytest.mark.long), pytest.param(20, marks=pytest.mark.soak)]
)
@pytest.mark.parametrize("kind", ["flipped", "zeroed", "cut", "deleted"])
def test_damage_to_any_one_file_loses_nothing(kind, rounds):
    with history_of() as history:
        history.stop()
        random = Random(rounds)
        for file in rounds * [*(files := history.files())]:
            history.return_bytes_to_buffer(files)
            damage(file, kind, random)
            hashes, repaired = started(history.root)
            assert hashes == {history.hashes[history.index]}, file
            assert repaired is None or not repaired.doubt, file


def test_a_database_that_kills_its_reader_counts_as_damaged():
    with pytest.raises(Corrupt, match="SIGBUS"):
        run_in_child_process(lambda: signal.raise_signal(signal.SIGBUS), bool)


def test_a_damaged_mirror_is_noticed_before_it_is_needed():
    with history_of() as history:
        damage(history.mirror.path / "base", "flipped", Random(1))
        assert started(history.root)[1] is None
        assert read_mirror_metadata(history.mirror.path).damage


@pytest.mark.slow
@pytest.mark.parametrize("members", [1, 3])
def test_a_start_after_a_crash_neither_repairs_nor_reads_a_large_database(members, monkeypatch):
    with history_of(members) as history:
        history.write(3, is_applied=False, is_mirrored=False)
        monkeypatch.setattr(diagnosis, "SMALL_DATABASE_BYTES_MAX", 0)
        monkeypatch.setattr(diagnosis, "verify_all_rows", None)
        assert started(history.root)[1] is None


def test_the_journal_continues_the_mirror_after_a_crash():
    with history_of() as history:
        history.write(3, is_mirrored=False)
        (history.root / DATABASE).write_bytes(b"")
        hashes, repaired = started(history.root)
        assert (hashes, repaired.doubt) == ({history.hashes[history.index]}, "")
        assert repaired.sources == (f"the mirror in {history.mirror.disk}", "its journal")


def test_a_lost_end_of_the_journal_comes_from_the_mirror_and_is_reported_as_unproven():
    with history_of() as history:
        older = (history.root / DATABASE).read_bytes()
        history.write(3)
        (history.root / DATABASE).write_bytes(older)
        os.truncate(segment := newest_segment(history), segment.read_bytes().rindex(b"bucket-"))
        hashes, repaired = started(history.root)
        assert hashes == {history.hashes[history.index]}
        assert "later changes may have been lost" in repaired.doubt


def test_the_journal_adopts_the_last_write_of_the_mirror_without_a_repair():
    with history_of() as history:
        write_partner(history.root / "meta-1", Partner("chunk-1", history.mirror.random))
        image = history.files()
        history.write(5)
        history.return_bytes_to_buffer(image | {(base := history.mirror.path / "base"): base.read_bytes()})
        assert started(history.root) == ({history.hashes[history.index]}, None)


def test_a_mirror_of_another_history_continues_nothing():
    with history_of() as history:
        image = history.files()
        history.write(5, name="former")
        history.return_bytes_to_buffer(image | {(base := history.mirror.path / "base"): base.read_bytes()})
        history.index, history.term = history.index - 5, history.term - 1
        history.write(2, is_mirrored=False)
        assert started(history.root) == ({history.hashes[history.index]}, None)


@pytest.mark.slow
async def test_a_mirror_that_was_away_while_an_older_image_ran_replaces_nothing():
    with history_of(3) as history:
        image, place = history.files(), (history.index, history.term)
        history.write(9, name="former")
        history.renew()
        history.write(1, name="former")
        history.return_bytes_to_buffer(image | {(base := history.mirror.path / "base"): base.read_bytes()})
        history.index, history.term = place
        (newer := NewerMirrorTracker(history.root / "meta-1", history.index)).mark_disks_unchecked_for_mirrors(
            ["chunk-1"]
        )
        await newer.save()
        history.write(2, is_mirrored=False)
        assert started(history.root) == ({history.hashes[history.index]}, None)


@pytest.mark.slow
@pytest.mark.parametrize("mirror", ["damaged", "old"])
def test_without_a_whole_and_current_copy_nothing_is_changed(mirror):
    with history_of() as history:
        old = (base := history.mirror.path / "base").read_bytes()
        history.write(40)
        history.renew()
        base.write_bytes(old if mirror == "old" else base.read_bytes().replace(b"bucket-7", b"bucket-8"))
        os.truncate(history.root / DATABASE, 8192)
        files = history.files()
        with pytest.raises(Corrupt, match="no copy"):
            started(history.root)
        assert history.files() == files


def test_an_empty_folder_is_not_filled():
    with history_of() as history:
        shutil.rmtree(folder := history.root / "meta-1")
        folder.mkdir()
        with pytest.raises(Refused):
            started(history.root)
        assert not any(folder.iterdir())


@pytest.mark.slow
def test_a_full_drive_delays_only_the_start_that_needs_repair(monkeypatch, tmp_path):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    with history_of() as history:
        monkeypatch.setattr(surviving_files, "copy_rows", fail)
        assert started(shutil.copytree(history.root, tmp_path / "copy")) == ({history.hashes[history.index]}, None)
        newest_segment(history).unlink()
        with pytest.raises(Unavailable, match="has free space"):
            started(history.root)


@pytest.mark.exhaustive
def test_an_interrupted_repair_is_completed(monkeypatch):
    def interrupt(_folder):
        if not next(left):
            raise KeyboardInterrupt

    monkeypatch.setattr(install, "sync_directory", interrupt)
    with history_of() as history:
        history.stop()
        newest_segment(history).unlink()
        files = history.files()
        for steps in range(1, 7):
            history.return_bytes_to_buffer(files)
            left = itertools.count(steps, -1)
            with pytest.raises(KeyboardInterrupt):
                started(history.root)
            assert started(history.root)[0] == {history.hashes[history.index]}


def test_damage_that_keeps_returning_ends_the_restarts():
    with history_of() as history:
        for _ in range(RESTARTS_MAX):
            assert request_repair(history.root / "meta-1", "a bad row")
        assert started(history.root)[1].cause == "a bad row"
        assert not request_repair(history.root / "meta-1", "a bad row")


@pytest.mark.slow
@pytest.mark.parametrize("members", [1, 3])
@pytest.mark.parametrize(
    "copies", [3, pytest.param(8, marks=pytest.mark.long), pytest.param(100, marks=pytest.mark.soak)]
)
def test_a_copy_whose_files_are_from_any_times_has_all_from_before_it(members, copies, tmp_path):
    with history_of(members) as history:
        began, times = history.index, [history.files()]
        for step in range(5):
            history.write(15)
            if step % 2:
                history.renew()
            times.append(history.files())
        for seed in range(copies):
            random, copy = Random(seed), tmp_path / str(seed)
            for file in random.choice(times[:3]):  # as they were listed
                first = random.randrange(len(times))
                if (content := times[first].get(file)) is not None:
                    later, at = random.choice(times[first:]).get(file, content), random.randrange(len(content) + 1)
                    (target := copy / file.relative_to(history.root)).parent.mkdir(parents=True, exist_ok=True)
                    is_torn = file.suffix in (".mdb", ".segment")
                    target.write_bytes(content[:at] + later[at : len(content)] if is_torn else content)
            shutil.copy(history.root / "cluster.toml", copy)
            [found], repaired = started(copy)
            assert repaired.is_copy
            assert found in [history.hashes[index] for index in range(began, history.index + 1)], seed


@pytest.mark.exhaustive
def test_snapshots_of_three_drives_from_different_times_give_all_members_the_newest_state():
    with history_of(3) as history:
        early = history.files()
        history.write(5)
        late = {file: content for file, content in history.files().items() if "meta-2" in file.parts}
        history.return_bytes_to_buffer(early | late)
        assert started(history.root)[0] == {history.hashes[history.index]}


@pytest.mark.slow
def test_no_journal_is_made_again_while_another_member_runs():
    with history_of(3) as history, repair_files_before_start(history.config, history.config.member[1]):
        shutil.copytree(folder := history.root / "meta-1", copy := history.root / "copy")
        shutil.rmtree(folder)
        shutil.rmtree(copy.rename(folder) / "journal")
        with pytest.raises(Refused, match="no journal"):
            started(history.root)


def test_entries_of_a_deposed_leader_are_left_out():
    def span(term, first, last, previous):
        return EntrySpan("", None, None, 0, term, first, last, previous)

    kept, deposed, newest = span(2, 5, 9, 1), span(3, 6, 8, 2), span(4, 8, 8, 2)
    assert join_spans_into_continuous_log([deposed, kept, newest], LogPosition(1, 4), newest.end) == [
        (kept, 5, 7),
        (newest, 8, 8),
    ]
    assert join_spans_into_continuous_log([deposed, newest], LogPosition(2, 5), newest.end) is None
