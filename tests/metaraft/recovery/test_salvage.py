"""What comes back if no copy of the metadata is whole."""

import mmap
import tracemalloc
from contextlib import closing
from random import Random

import pytest

from cluster.errors import Corrupt
from metaraft.protocol.model import DEFAULT_SPACE, DeleteMarker
from metaraft.rebuild.logs import LogPosition
from metaraft.recovery.salvage import draft
from metaraft.recovery.salvage.findings import LossFinding
from metaraft.recovery.salvage.gaps import Gaps, prefix_range, single_key_range
from metaraft.recovery.salvage.merge import salvage
from metaraft.recovery.salvage.pages import PageFile
from metaraft.recovery.salvage.repair import make_consistent, recreate_essential_rows
from metaraft.recovery.salvage.rules import LOSS_RULES
from metaraft.rows.lmdb import LmdbReader
from metaraft.rows.lookups import decode_bucket, decode_version
from metaraft.rows.schema import Kind, bucket_key, kind_prefix
from metaraft.rows.tree import BRANCH
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.storage.database import Store
from tests.metaraft.metadata import put
from tests.metaraft.recovery.histories import BUCKET, log_of
from tests.metaraft.recovery.salvaged import Copy, History, check, each, in_memory, log_with

PAGE = mmap.PAGESIZE


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    return History(tmp_path_factory.mktemp("history"))


def salvaged(history, folder, log_from, **copies):
    log, sources, findings = history.log[log_from - 1 :], [], []
    for kind, data in copies.items():
        (folder / kind).write_bytes(data)
        end = LogPosition(log[-1].term, log[-1].index)
        sources.append(Copy(kind, folder / kind, cluster_id="c", end=end, log=log_with(log)))
    index = salvage(sources, b"", folder / "result", history.around, findings.append).index
    with open_snapshot(folder / "result") as txn:
        return in_memory(LmdbReader(txn)), findings, index


def zeroed(data, *pages):
    data = bytearray(data)
    for page in pages:
        data[page * PAGE : (page + 1) * PAGE] = bytes(PAGE)
    return data


def branches(data, folder):
    (folder / "pages").write_bytes(data)
    with (folder / "pages").open("rb") as opened:
        file = PageFile(opened.fileno())
        return [one for one in range(file.count) if file.parse_page(one).kind == BRANCH]


def damaged(data, draw, folder):
    data, pages, inner = bytearray(data), len(data) // PAGE, [0, 1, *branches(data, folder)]
    for _ in range(draw.choice((1, 2, 4, 12))):
        page = draw.choice(inner) if draw.random() < 0.15 else draw.randrange(pages)
        at = page * PAGE + draw.randrange(draw.choice((48, 160, PAGE, PAGE)))
        match draw.randrange(4):
            case 0:
                data = zeroed(data, page)
            case 1:
                data[at : at + 8] = draw.randbytes(8)
            case _:
                data[at] ^= 1 << draw.randrange(8)
    return data[: draw.randrange(len(data) // 2, len(data))] if draw.random() < 0.15 else data


def test_each_kind_of_row_has_a_rule_for_its_loss():
    assert LOSS_RULES.keys() == {*Kind}


def test_gaps_are_a_set_of_keys():
    draw, gaps, keys = Random(1), Gaps(), set()
    for _ in range(300):
        start, stop = sorted(draw.sample(range(1, 30), 2))
        inside = {
            key for one, other in gaps.intersection((bytes([start]), bytes([stop]))) for key in range(*one, *other)
        }
        assert inside == keys & {*range(start, stop)}
        change, twin = draw.choice(((gaps.add, keys.update), (gaps.remove, keys.difference_update)))
        change((bytes([start]), bytes([stop])))
        twin(range(start, stop))
        assert {key for key in range(30) if bytes([key]) in gaps} == keys


@pytest.mark.parametrize("case", ["whole log", "headers", "branches", "bit", "other copy"])
def test_nothing_is_lost_while_anything_still_has_it(history, tmp_path, case):
    (index, member), (base_index, base) = history.member, history.base
    one, other = [row[-60:] for _, row in each(history.rows, Kind.VERSION) if base.count(row[-60:]) == 1][:2]
    log_from, copies = {
        "whole log": (1, {"member": b""}),
        "headers": (index, {"member": zeroed(member, 0, 1)}),
        "branches": (index, {"member": zeroed(member, *branches(member, tmp_path))}),
        "bit": (index, {"member": member.replace(one, bytes([one[0] ^ 4]) + one[1:])}),
        "other copy": (
            base_index,
            {"member": member.replace(one, bytes(60)), "mirror": base.replace(other, bytes(60))},
        ),
    }[case]
    rows, findings, _ = salvaged(history, tmp_path, log_from, **copies)
    assert (findings, rows.set_hash) == ([], history.rows.set_hash)


@pytest.mark.parametrize(
    "seeds",
    [
        [272, *range(10)],
        pytest.param(range(10, 400), marks=pytest.mark.exhaustive),
    ],
)
def test_any_damage_leaves_a_consistent_state_that_fails_closed(history, tmp_path, seeds):
    """In seed 272, a newer copy without a tree has the results of commands that the log must still apply."""
    for seed in seeds:
        draw = Random(seed)
        copies = draw.choice(({"member": history.member}, {"mirror": history.base}))
        copies |= draw.choice(({}, {"member": history.member}))
        log_from = draw.choice([index for index, _ in copies.values()]) - 2
        files = {kind: damaged(data, draw, tmp_path) for kind, (_, data) in copies.items()}
        try:
            rows, findings, index = salvaged(history, tmp_path, log_from, **files)
            if index == history.base[0] < log_from:  # the member has no tree, and no log continues the base
                continue
            assert index == len(history.log)
            check(history.rows, rows, findings)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.exhaustive
@pytest.mark.parametrize("release", [3, 4])
def test_the_loss_of_any_kind_or_row_fails_closed(tmp_path, release):
    history = History(tmp_path, release)
    keys = [key for key, _ in history.rows.items()]
    for gap in (*map(single_key_range, keys[::7]), *map(prefix_range, map(kind_prefix, [*Kind][1:]))):
        rows, findings = draft.SalvageDatabase(tmp_path / "draft", LogPosition()), []
        rows.gaps.add(gap)
        for key, value in history.rows.items():
            if key not in rows.gaps:
                rows.put(key, value)
        recreate_essential_rows(rows, history.around)
        make_consistent(rows, history.around, findings.append)
        check(history.rows, in_memory(rows), findings)
        rows.discard()


def test_a_bucket_with_a_hidden_object_gives_up_its_lifecycle_rules(history, tmp_path):
    versions = bucket_key(DEFAULT_SPACE, history.ids["deep"], Kind.VERSION)
    stored = [(key, decode_version(row)) for key, row in history.rows.items() if key.startswith(versions)]
    lost = next(
        key
        for before, (key, _), (older_key, older) in zip([(b"", None), *stored], stored, stored[1:], strict=False)
        if before[0][:-8] != key[:-8] == older_key[:-8] and not isinstance(older.body, DeleteMarker)
    )
    rows, findings = draft.SalvageDatabase(tmp_path / "draft", LogPosition()), []
    rows.gaps.add(single_key_range(lost))
    for key, value in history.rows.items():
        if key != lost:
            rows.put(key, value)

    make_consistent(rows, history.around, findings.append)

    with_rules = [one.name for _, row in each(in_memory(rows), Kind.BUCKET) if (one := decode_bucket(row)).lifecycle]
    assert ("flat" in with_rules, "deep" in with_rules) == (True, False)
    assert [(one.name, one.rules) for one in findings if one[0] == "lifecycle"] == [("deep", b"rules")]
    check(history.rows, in_memory(rows), findings)
    rows.discard()


def test_a_file_without_any_row_gives_no_empty_cluster(history, tmp_path):
    with pytest.raises(Corrupt, match="no source has usable metadata"):
        salvaged(history, tmp_path, len(history.log), member=bytes(10 * PAGE))


@pytest.mark.exhaustive
def test_one_damaged_object_costs_that_object_and_memory_does_not_grow(history, tmp_path, monkeypatch):
    monkeypatch.setattr(draft, "_TRANSACTION_BYTES", 100 * PAGE)
    monkeypatch.setattr("metaraft.recovery.newest.MIB", PAGE)
    monkeypatch.setattr("metaraft.rows.tree.BRANCHES_CACHED_MAX", 2)
    peaks = []
    for count in (300, 2000):
        Store.create(folder := tmp_path / str(count), cluster_id="c", founding_level=4)
        with closing(Store.open(folder, cluster_id="c")) as store:
            store.apply(log_of(BUCKET, *(put(f"{one:04}", b"<%04d>" % one * 150) for one in range(count))))
        (file := folder / "data.mdb").write_bytes(file.read_bytes().replace(b"<0007>", b"broken"))
        findings = []
        tracemalloc.start()
        salvage([Copy("member", file, cluster_id="c")], b"", folder / "result", history.around, findings.append)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
        assert findings == [LossFinding("objects", "b", "0006", "0008", is_certain=False)]
        with open_snapshot(folder / "result") as txn:
            assert len(each(LmdbReader(txn), Kind.VERSION)) == count - 1
    assert peaks[1] < peaks[0] + 100_000
