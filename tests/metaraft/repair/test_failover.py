"""A member without files is built only from a complete and intact mirror."""

import shutil

import pytest

from cluster.errors import Corrupt
from cluster.mirror_folders import MemberLineage
from metaraft.mirror.pair_records import (
    Partner,
    find_complete_mirrors,
    mark_complete,
    read_lineage,
    read_partner,
)
from metaraft.repair import failover
from metaraft.repair.failover import maybe_fail_over
from metaraft.storage.stamp import read_stamp
from tests.metaraft.repair.histories import history_of, started


def lose_member(history, *, is_complete=True):
    if is_complete:
        mark_complete(history.mirror, "chunk-0")
    shutil.rmtree(folder := history.root / "meta-1")
    return folder


def test_the_new_member_has_all_changes_is_no_copy_and_waits_for_the_old_drive():
    with history_of() as history:
        folder = lose_member(history)
        hashes, repaired = started(history.root)
        assert (hashes, repaired.doubt, repaired.is_copy) == ({history.hashes[history.index]}, "", False)
        assert not read_stamp(folder).was_database_replaced(folder)
        assert read_partner(folder) == Partner("chunk-0")
        assert MemberLineage(waits_for=history.mirror.random).is_replaced_by(read_lineage(folder))
        assert not find_complete_mirrors(history.mirror.disk)


def test_a_mirror_that_commits_have_not_waited_for_is_not_used():
    with history_of() as history:
        folder = lose_member(history, is_complete=False)
        maybe_fail_over(history.config, history.config.member[0])
        assert not folder.exists()


@pytest.mark.parametrize("name", [b"bucket-7", b"bucket-50"])
def test_a_damaged_mirror_is_not_used(name):
    with history_of() as history:
        history.write(3)
        folder, base = lose_member(history), history.mirror.path / "base"
        base.write_bytes(base.read_bytes().replace(name, name.upper()))
        with pytest.raises(Corrupt, match=r"damaged|invalid"):
            maybe_fail_over(history.config, history.config.member[0])
        assert not folder.exists()


def test_a_mirror_that_lists_other_members_is_not_used():
    with history_of(3) as history:
        lose_member(history)
        with pytest.raises(Corrupt, match="other members"):
            maybe_fail_over(history.config, history.config.member[0])


def test_an_interrupted_failover_leaves_no_member_and_is_repeated(monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    with history_of() as history:
        folder = lose_member(history)
        with monkeypatch.context() as patch:
            patch.setattr(failover, "record_failover", interrupt)
            patch.setattr(shutil, "rmtree", lambda *_, **__: None)
            with pytest.raises(KeyboardInterrupt):
                maybe_fail_over(history.config, history.config.member[0])
        assert not folder.exists()
        assert started(history.root)[0] == {history.hashes[history.index]}
