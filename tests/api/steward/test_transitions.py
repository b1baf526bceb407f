"""Lifecycle's transitions, by the steward's worker over the real state machine."""

import pytest
from msgspec.structs import replace

from api.core.operations.lifecycle import stored
from api.core.operations.lifecycle.rules import TRANSITION_BYTES_MIN, Rules
from metaraft.protocol.commands.classes import RemoveClass
from metaraft.protocol.commands.lifecycle import ApplyExpiries, Expiry, SetLifecycle
from metaraft.protocol.commands.locks import SetBucketLock
from metaraft.protocol.locks import BucketLock, DefaultRetention
from metaraft.protocol.queries.lifecycle import GetLifecycle
from metaraft.protocol.results import ExpiriesApplied
from tests.api.steward.lifecycle_site import (
    ANY_SIZE,
    DAY_MS,
    GLACIER,
    IA,
    Classes,
    days,
    encoded,
    moves,
)
from tests.metaraft.metadata import put


async def test_an_object_moves_at_the_midnight_after_its_age_to_the_coldest_class_and_never_back():
    site = Classes()
    site.do(put("a"))
    site.rules(moves(STANDARD_IA=0, GLACIER=2))
    assert await site.work(1 - 1 / DAY_MS) == ["STANDARD"]
    assert await site.work(1) == [IA]
    assert (site.scan().moved, site.scan().expired) == (1, 0)
    site.do(put("b"))
    assert await site.work(3 - 1 / DAY_MS) == [IA, IA]
    site.do(put("c"))
    assert await site.work(9) == [GLACIER] * 3
    assert site.scan().moved == 3
    site.rules(moves(STANDARD_IA=0))
    assert await site.work(10) == [GLACIER] * 3
    assert (site.scan().moved, site.scan().skipped) == (0, 0)


@pytest.mark.parametrize(
    ("versioning", "left"), [(None, []), ("suspended", ["marker"]), ("enabled", ["marker", GLACIER])]
)
async def test_a_removal_beats_a_transition_which_comes_before_a_marker(versioning, left):
    site = Classes(versioning)
    site.do(put("a"))
    site.rules(moves(GLACIER=1), days(1))
    assert await site.work(2) == left
    assert site.scan().moved == left.count(GLACIER)


@pytest.mark.parametrize(("is_locked", "oldest"), [(False, []), (True, [IA])])
async def test_old_versions_move_unless_they_are_kept_or_removed(is_locked, oldest):
    site = Classes("enabled")
    if is_locked:
        site.do(SetBucketLock("b", BucketLock(DefaultRetention("COMPLIANCE", 100, 0))))
    for _ in range(4):
        site.do(put("a"))
    transition = {"NoncurrentDays": 1, "NewerNoncurrentVersions": 1, "StorageClass": IA}
    expiration = {"NoncurrentDays": 2, "NewerNoncurrentVersions": 2}
    site.rules(
        {"Filter": ANY_SIZE, "NoncurrentVersionTransitions": [transition], "NoncurrentVersionExpiration": expiration}
    )
    assert await site.work(2 - 1 / DAY_MS) == ["STANDARD"] * 4
    assert await site.work(3) == ["STANDARD", "STANDARD", IA, *oldest]


@pytest.mark.parametrize(
    ("minimum", "conditions", "small"),
    [
        ("all_storage_classes_128K", {}, []),
        ("varies_by_storage_class", {}, [GLACIER]),
        ("all_storage_classes_128K", {"ObjectSizeLessThan": 10**9}, [IA, GLACIER]),
    ],
)
async def test_small_objects_move_only_if_the_rules_say_so(minimum, conditions, small):
    site = Classes()
    site.rules(moves(conditions, STANDARD_IA=1, GLACIER=2))
    configuration = stored.decode(site.meta.state.ask(GetLifecycle("b")))
    rules = Rules(replace(configuration, transition_default_minimum_object_size=minimum), DAY_MS)
    for size, classes in ((TRANSITION_BYTES_MIN - 1, small), (TRANSITION_BYTES_MIN, [IA, GLACIER])):
        assert [one.storage_class for one in rules.current_version_transitions("a", 0, size, {})] == classes


async def test_apply_skips_a_transition_whose_facts_have_changed():
    site = Classes("enabled")
    old, new = (site.do(replace(put("a"), tags={"t": "1"})).revision for _ in range(2))
    lifecycle = site.do(SetLifecycle("b", encoded(moves(GLACIER=1)))).revision
    due = Expiry("current", "a", 0, new, {"t": "1"}, storage_class=GLACIER)
    stale = (
        replace(due, due_ms=2**60),
        replace(due, revision=old),
        replace(due, tags={"t": "2"}),
        replace(due, storage_class="DEEP_ARCHIVE"),
        replace(due, action="noncurrent", revision=old, successor=new + 99),
        replace(due, action="noncurrent", revision=old, successor=new, newer=1),
    )
    assert site.do(ApplyExpiries("b", lifecycle, stale)) == ExpiriesApplied(0, len(stale), 0)
    assert site.do(ApplyExpiries("b", lifecycle, (due, due, replace(due, storage_class=IA)))) == ExpiriesApplied(
        0, 2, 1
    )
    assert site.left() == [GLACIER, "STANDARD"]


async def test_the_removal_of_a_class_stops_only_its_transitions():
    site = Classes("enabled")
    site.do(put("a"))
    site.rules(moves(GLACIER=1), days(2))
    site.do(RemoveClass(GLACIER))
    assert await site.work(3) == ["marker", "STANDARD"]
