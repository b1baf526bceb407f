"""Repair and recovery take nothing from a fork, although it has the higher term and the longer log."""

import shutil
from types import SimpleNamespace

import pytest

from api.host.recovery.plan import choose_metadata_sources
from cluster.errors import Refused
from metaraft.mirror.reader import Mirror
from metaraft.rebuild.logs import LogPosition, ScannedLog
from metaraft.recovery.sources import MetadataSource, examine_source
from metaraft.repair.start import repair_files_before_start
from tests.metaraft.repair.histories import history_of, opened, started

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")  # idle threads of other tests


def fork_of(history, folder, terms):
    """Let a copy run and crash, and move it to a folder. The original then goes on."""
    files, state = history.files(), {**vars(history), "hashes": {**history.hashes}}
    for _ in range(terms):
        history.write(20, name="fork")
    history.renew()
    shutil.copytree(history.root, folder, ignore=shutil.ignore_patterns("s"))
    history.return_bytes_to_buffer(files)
    vars(history).update(state)
    history.write(10)


def put_in(history, folder, name):
    shutil.rmtree(history.root / name)
    shutil.copytree(folder / name, history.root / name)


@pytest.mark.parametrize("terms", [1, 3])
def test_a_member_from_a_fork_is_left_out_when_all_are_repaired(tmp_path, terms):
    with history_of(members=3) as history:
        fork_of(history, fork := tmp_path / "fork", terms)
        put_in(history, fork, "meta-3")
        journal = {file: content for file, content in history.files().items() if file.match("meta-3/journal/*")}
        with repair_files_before_start(history.config, history.config.member[2]):
            for node in history.config.member[:2]:
                with opened(history.config, node) as (_, store):
                    assert store.summarize().set_hash == history.hashes[history.index]
        assert journal.items() <= history.files().items()


@pytest.mark.parametrize("terms", [1, 3])
def test_a_damaged_member_is_not_repaired_from_the_mirror_of_a_fork(tmp_path, terms):
    with history_of() as history:
        fork_of(history, fork := tmp_path / "fork", terms)
        shutil.copytree(next(fork.glob("chunk-1/*/*")), f"{str(history.mirror.path)[:-1]}1")
        (history.root / "meta-1/store/data.mdb").write_bytes(b"")
        assert started(history.root)[0] == {history.hashes[history.index]}


def test_entries_that_a_snapshot_has_replaced_are_no_part_of_the_history():
    with history_of() as history:
        with opened(history.config, history.config.member[0]) as (journal, _):
            journal.add(history.index + 1, history.term, b"never committed")
            journal.set_term(9, None)
            journal.reset(200, 9)
            journal.add(201, 9, b"committed")
            journal.sync()
        (log := ScannedLog("", "")).scan_journal(history.root / "meta-1/journal")
        assert {one.entry for one in log.landmarks(LogPosition(9, 201))} == {201}


def test_a_recovery_takes_the_history_of_most_sources_and_asks_without_one(tmp_path):
    with history_of(members=3) as history:
        fork_of(history, fork := tmp_path / "fork", 3)
        own = [examine_source(MetadataSource("member", history.root / "meta-1"))]
        own.append(examine_source(MetadataSource("mirror", history.mirror.path, Mirror.from_folder(history.mirror))))
        other = examine_source(MetadataSource("member", fork / "meta-2"))

        def chosen(*sources, wanted=None):
            return choose_metadata_sources(SimpleNamespace(sources=sources, disks={}, config=None, members=()), wanted)

        for one in own:
            with pytest.raises(Refused, match=r"different histories.*--from"):
                chosen(one, other)
        assert chosen(*own, other, wanted=str(other.path)) == [other]
        assert (chosen(*own, other), other.is_fork) == (own, True)
