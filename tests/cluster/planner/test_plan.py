"""The rules of a server's layout, for 1 to 16 drives of mixed sizes, kinds and health."""

import re
from collections import Counter
from contextlib import nullcontext
from copy import replace
from itertools import combinations, product

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from api.core.data.coding.bucket_schemes import parse_storage_scheme
from api.core.data.coding.placement import supported_erasure_codings
from cluster.config import ChunkdConfig
from cluster.errors import Refused
from cluster.limits import GIB, MIB, Limits
from cluster.placement import Placement
from cluster.planner.model import BucketUsage, Choices, Drive, Redundancy, Server
from cluster.planner.plan import (
    check_replacement,
    is_noticeably_better,
    plan_first_start,
    plan_growth,
    plan_improvement,
    plan_removal_of_drives,
    plan_restore,
    plan_takeover,
)
from cluster.planner.space import SMALL_OBJECT_BYTES, capacities, missing_bytes, usable_bytes_of_server
from cluster.planner.text import describe_layout, describe_protection, describe_steps
from cluster.planner.weights import placement_weights
from metaraft.protocol.model import CODED_BYTES_MIN, Disk

SCHEMES = ("1", "2", "3", "2+1", "2+2", "4+2", "6+3")


def drive(number, gib, spins=True):
    return Drive(f"/d{number}", int(gib * GIB), int(gib * GIB), spins=spins)


def drives(words, first=0):
    """Drives of these sizes in GiB. `s` marks an SSD."""
    return [drive(at, float(one.rstrip("s")), one[-1] != "s") for at, one in enumerate(words.split(), first)]


def started(words, **choices):
    return plan_first_start(drives(words), Choices(**choices)).after


def grown(server, new):
    return plan_growth(replace(server, drives=(*server.drives, *new)))


def roles(server):
    """A word for each drive: `o` for objects, and `m` for each member."""
    return " ".join("o" * one.has_objects + "m" * one.members or "-" for one in server.drives)


def holding(server, *buckets):
    """The server with these buckets, and with the free space that they leave if all drives fill equally."""
    stored = sum(one.bytes * one.scheme.width / one.scheme.data for one in buckets)
    total = sum(one.total_bytes for one in server.drives if one.has_objects)
    filled = (
        replace(one, free_bytes=int(one.free_bytes * (1 - one.has_objects * stored / total))) for one in server.drives
    )
    return replace(server, drives=tuple(filled), buckets=buckets)


def searched_usable_bytes(scheme, sizes):
    """The most content for which each drive gets at most one fragment of a chunk, found by bisection."""
    low, high = 0, sum(sizes)
    while low < high:
        share = (low + high + 1) // 2
        low, high = (share, high) if sum(min(one, share) for one in sizes) >= scheme.width * share else (low, share - 1)
    return low * scheme.data


def drive_lists(most, first=0):
    sizes = st.sampled_from([0.5, 5, 250, 480, 512, 2000, 4000, 4000, 8000, 16000]) | st.floats(0.4, 20000)
    kinds = st.lists(st.tuples(sizes, st.sampled_from([True, True, False, None])), min_size=1, max_size=most)
    return kinds.map(lambda found: [drive(at, *one) for at, one in enumerate(found, first)])


CHOICES = st.builds(
    Choices,
    st.sampled_from(["", "", "", "", "auto"]) | st.sampled_from(["", *SCHEMES]),
    st.sampled_from([0, 0, 0, 1, 2, 4, 8]),
    st.sampled_from(["", "", "/d0", "/d2"]),
)


@st.composite
def new_servers(draw, most=16):
    found, choices = draw(drive_lists(most)), draw(CHOICES)
    assume(not choices.fixed_scheme or choices.fixed_scheme.width <= len(found))
    return plan_first_start(found, choices).after


@st.composite
def used_servers(draw, most=16):
    """A server with buckets. One of its drives may have failed."""
    server, buckets = draw(new_servers(most)), []
    possible = [one for one in map(Redundancy.parse, SCHEMES) if usable_bytes_of_server(server, one)]
    for number in range(draw(st.integers(0, 3))):
        scheme = draw(st.sampled_from([server.default, *possible]))
        size = int(draw(st.floats(0, 0.3)) * usable_bytes_of_server(server, scheme))
        objects = size // draw(st.sampled_from([50 * MIB, GIB]))
        buckets.append(BucketUsage(f"b{number}", scheme, size, objects, draw(st.booleans()), draw(st.booleans())))
    server, failed = holding(server, *buckets), draw(st.integers(0, 40))
    found = (replace(one, works=at != failed or len(server.drives) < 3) for at, one in enumerate(server.drives))
    return replace(server, drives=tuple(found))


def assert_serves(server):
    """The server accepts buckets, has a valid number of members, and respects the choices."""
    weights = placement_weights(server)
    disks = [Disk(name.encode(), name, name, weight) for name, weight in weights.items()]
    with_objects = sum(map(bool, weights.values()))
    assert server.default.width <= with_objects == sum(one.has_objects for one in server.drives)
    assert not server.default.is_coded or parse_storage_scheme(str(server.default)) in supported_erasure_codings(disks)
    assert sum(one.members for one in server.drives) in (1, 3)
    assert server.choices.fixed_scheme in (None, server.default)
    assert all(one.folder in describe_layout(server) for one in server.drives)


def assert_moved_data_fits(plan):
    """The smallest drives have space for the fragments that the other drives cannot take."""
    had, has = ({one.folder for one in server.drives if one.has_objects} for server in (plan.before, plan.after))
    if plan.converted_buckets or had - has:
        sizes = sorted(capacities(plan.before)[one] for one in has)
        for count in range(1, len(sizes) + 1):
            others = len(sizes) - count
            forced = (one.bytes / one.scheme.data * max(0, one.scheme.width - others) for one in plan.after.buckets)
            assert sum(forced) <= sum(sizes[:count]) + 1
    for old, new in zip(plan.before.buckets, plan.after.buckets, strict=True):
        assert new.scheme.width <= len(has)
        assert new == old or not old.is_chosen
    assert all(describe_steps(plan))


@pytest.mark.parametrize(
    ("sizes", "default", "expected"),
    [
        ("80", "1", "om"),
        ("480 512", "2", "om o"),
        ("80 80 80", "3", "om om om"),
        ("80 80 80 80 5s", "2+2", "om om o o m"),
        ("80 80 80 80 5s 5s", "2+2", "om o o o m m"),
        ("80 80 80 80 1s", "2+2", "om om om o -"),
        ("4000 1000s", "1", "omm m"),
        ("4000 4000 250s", "2", "om om m"),
        ("4000 4000 4000 4000s", "2+2", "om om o om"),
        ("8000 4000", "2", "om o"),
        ("8000 500", "1", "om -"),
        ("8000 4000 4000", "2", "om om om"),
        ("8000 8000 4000 2000 500s", "2+1", "om om o o m"),
        ("8000 8000 8000 8000 500", "2+2", "om om om o o"),
        ("1 1 1 1", "2+2", "om om om o"),
    ],
)
def test_a_new_server_follows_the_sizes_and_kinds_of_its_drives(sizes, default, expected):
    assert (str(started(sizes).default), roles(started(sizes))) == (default, expected)


@pytest.mark.parametrize("count", range(4, 33))
def test_equal_drives_have_at_least_the_space_of_minio_and_survive_two_losses(count):
    server, width = started("4000 " * count), min(count, 16)
    assert (server.default.width, server.default.parity) == (width, 2 if count < 9 else 3)
    assert {*placement_weights(server).values()} == {100}


def test_the_named_metadata_drive_overrides_the_kernel():
    assert roles(started("80s 80s 80s 80s 5", metadata_drive="/d4")) == "om om o o m"


def test_the_storage_class_is_honored_once_there_are_enough_drives():
    server = started("80 80 80 80", parity=4)
    assert [str(one.default) for one in (server, grown(server, drives("80 " * 4, 4)).after)] == ["2+2", "4+4"]


def test_a_parity_that_nobody_has_chosen_is_not_kept_as_a_choice():
    four = plan_removal_of_drives(started("80 " * 9), [f"/d{number}" for number in range(4, 9)]).after
    assert str(grown(four, drives("80 " * 4, 4)).after.default) == "6+2"


def test_auto_prefers_erasure_coding_and_protects_the_existing_buckets():
    server = holding(started("80", scheme="auto"), BucketUsage("files", Redundancy(1, 0), GIB))
    assert [str(grown(server, drives("80 " * new, 1)).after.buckets[0].scheme) for new in (2, 3)] == ["2+1", "2+2"]


def test_a_drive_that_would_halve_the_space_is_left_out_with_the_reason():
    server = grown(started("8000"), drives("4000", 1)).after
    assert roles(server) == "om -"
    assert "/d1 stores no objects, because a second copy would lower the usable space" in describe_layout(server)
    assert re.search(r"usable: about (.+) in total.*; about \1 are free now", describe_layout(server, free_bytes=2**60))
    assert roles(plan_improvement(replace(server, choices=Choices("2"), default=Redundancy(1, 1))).after) == "om o"


def test_a_full_drive_can_get_a_second_copy():
    server = started("4000")
    server = holding(server, BucketUsage("files", server.default, int(0.99 * usable_bytes_of_server(server))))
    assert [str(grown(server, drives("4000 " * new, 1)).after.buckets[0].scheme) for new in (1, 3)] == ["2", "2+2"]


def test_a_removal_counts_the_files_of_other_programs():
    server = holding(started("80 80 80 80"), BucketUsage("files", Redundancy(2, 2), 20 * GIB))
    assert str(plan_removal_of_drives(server, ["/d3"]).after.default) == "3"
    crowded = replace(server, drives=(replace(server.drives[0], free_bytes=8 * GIB), *server.drives[1:]))
    with pytest.raises(Refused, match="more space; add a drive first"):
        plan_removal_of_drives(crowded, ["/d3"])


def test_a_removal_takes_a_narrower_scheme_if_only_that_avoids_a_full_drive():
    server = holding(started("270 100 300 100"), BucketUsage("files", Redundancy(2, 1), GIB))
    assert str(plan_removal_of_drives(server, ["/d2"]).after.buckets[0].scheme) == "2+1"
    crowded = replace(server, drives=(*server.drives[:3], replace(server.drives[3], free_bytes=0)))
    assert str(plan_removal_of_drives(crowded, ["/d2"]).after.buckets[0].scheme) == "2"


def test_folders_on_one_drive_promise_no_protection():
    folders = [replace(one, file_system="fs", device="sda") for one in drives("80 80 80 80")]
    server = grown(plan_first_start(folders[:1], Choices()).after, folders[1:]).after
    assert (str(server.default), usable_bytes_of_server(server) < 40 * GIB) == ("2+2", True)
    assert describe_protection(server) == "the folders share a drive, so objects do not survive the loss of their drive"


@pytest.mark.parametrize(
    ("devices", "text"),
    [
        ("a/1? a/2?", "the system does not show whether the folders share a drive, so objects may not survive"),
        ("a/sda a/2?", "the system does not show whether the folders share a drive, so objects may not survive"),
        ("a/sda a/sdb a/sdc a/4?", "objects survive the loss of any one drive"),
        ("a/sda a/sdb a/sdc a/sdd", "objects survive the loss of any 2 drives"),
    ],
)
def test_an_unknown_drive_is_not_a_separate_one(devices, text):
    folders = [replace(one, device=name) for one, name in zip(drives("80 80 80 80"), devices.split(), strict=False)]
    assert describe_protection(plan_first_start(folders, Choices()).after).startswith(text)


def test_the_planner_agrees_with_the_data_path():
    assert SMALL_OBJECT_BYTES == CODED_BYTES_MIN
    assert {*placement_weights(started("80")).values()} == {
        ChunkdConfig(name="", disk_id="", listen="", directory="").weight
    }


@given(new_servers())
def test_a_new_server_serves_and_has_nothing_to_improve(server):
    assert_serves(server)
    with_objects = sum(one.has_objects for one in server.drives)
    assert server.choices.fixed_scheme or server.default.parity >= min(server.choices.parity, with_objects // 2)
    assert not is_noticeably_better(plan_improvement(server))


@given(new_servers())
def test_an_ssd_gets_a_member_and_its_loss_leaves_a_majority_or_a_complete_mirror(server):
    large = [one for one in server.drives if one.total_bytes > 4 * GIB]
    ssds = [one for one in large if server.is_ssd(one)]
    assume(0 < len(ssds) < len(large))
    assert server.is_pair or sum(one.members for one in server.drives) == 3
    assert all(one.members <= 1 for one in ssds)
    assert sum(one.members for one in server.drives if server.is_ssd(one)) >= min(3, len(ssds))


@pytest.mark.parametrize("words", ["100 100", "100s 100", "100 100s"])
def test_two_drives_with_all_objects_need_no_recovery(words):
    server = started(words)
    assert sorted(roles(server).split()) == ["o", "om"]
    text = describe_protection(server)
    assert text == "objects survive the loss of any one drive; writes stop while a drive is missing"


def test_an_ssd_and_a_hard_drive_with_three_members_are_offered_a_single_one():
    server = started("100s 100")
    plan = plan_improvement(replace(server, drives=(server.drives[0], replace(server.drives[1], members=2))))
    assert (roles(plan.before), roles(plan.after), is_noticeably_better(plan)) == ("om omm", "om o", True)


@given(new_servers(most=6))
def test_the_space_is_within_a_tenth_of_an_exhaustive_search(server):
    sizes, parity, fixed = [*capacities(server).values()], server.default.parity, server.choices.fixed_scheme
    schemes = [Redundancy(data, parity) for data in range(1, 7) if data == 1 or 0 < parity <= data]
    if server.choices.scheme == "auto" and server.default.is_coded:
        del schemes[0]
    # Several drives with a single copy lose objects more often than one drive, so that protection is not the same.
    counts = range(1, len(sizes) + 1) if parity or fixed else [1]
    best = max(
        searched_usable_bytes(scheme, some)
        for scheme, count in product([fixed] if fixed else schemes, counts)
        for some in combinations(sizes, count)
        if fixed or parity >= min(server.choices.parity, count // 2)
    )
    assert 0.9 * best <= usable_bytes_of_server(server) <= best


@given(used_servers(most=12), drive_lists(4, first=12))
def test_growth_lowers_neither_the_protection_nor_the_space(server, added):
    plan = grown(server, added)
    assert_serves(after := plan.after)
    assert_moved_data_fits(plan)
    assert after.default.parity >= server.default.parity
    share = 0.9 if after.default.parity > server.default.parity else 1
    assert usable_bytes_of_server(after) >= share * usable_bytes_of_server(server)
    assert all(old.scheme.parity <= new.scheme.parity for old, new in zip(server.buckets, after.buckets, strict=True))
    assert sum(one.members for one in after.drives) >= sum(one.members for one in server.drives)
    for old, new in zip(server.drives, after.drives, strict=False):
        assert new.has_objects >= old.has_objects
        assert old.works or (new.has_objects, new.members) <= (old.has_objects, old.members)


@given(drive_lists(15), st.floats(0.01, 1), st.booleans())
def test_a_first_start_with_one_more_small_drive_is_not_worse(found, share, spins):
    assume((gib := share * min(one.total_bytes for one in found) / GIB) > 5)
    before, after = (
        plan_first_start(some, Choices(), Limits()).after for some in (found, [*found, drive(15, gib, spins)])
    )
    assume([*map(before.is_ssd, found)] == [*map(after.is_ssd, found)])
    rise = before.default.parity, after.default.parity
    assert rise[0] <= rise[1]
    share = 1 if rise[0] == rise[1] else 0.25 if rise == (0, 1) else 0.9
    assert usable_bytes_of_server(after) >= share * usable_bytes_of_server(before)


@given(used_servers())
def test_an_improvement_lowers_neither_the_protection_nor_the_space(server):
    plan = plan_improvement(server)
    assert_serves(plan.after)
    assert_moved_data_fits(plan)
    pairs = zip(server.buckets, plan.after.buckets, strict=True)
    assert all(old.scheme.parity <= new.scheme.parity for old, new in pairs)
    share = 0.9 if plan.after.default.parity > server.default.parity else 1
    assert usable_bytes_of_server(plan.after) >= share * usable_bytes_of_server(server)


@given(used_servers(), st.integers(0, 15))
def test_a_removal_is_refused_or_fits_and_keeps_the_possible_protection(server, number):
    leaving = server.drives[number % len(server.drives)]
    try:
        plan = plan_removal_of_drives(server, [leaving.folder])
    except Refused as error:
        plan, code = None, error.code
    if plan is None:
        assert code == "CannotDrain"
        assert server.buckets or server.choices.fixed_scheme or sum(one.works for one in server.drives) <= 1
        return
    assert_serves(plan.after)
    assert_moved_data_fits(plan)
    left = sum(one.has_objects for one in server.drives if one is not leaving)
    assert plan.after.default.parity >= min(server.default.parity, left - 1 if left < 4 else left // 2)
    assert plan.after.default.width > 1 or not any(one.has_lock for one in plan.converted_buckets)


@given(used_servers(), drive_lists(16))
def test_a_restore_serves_on_any_drives_with_enough_space(old, new):
    try:
        server = plan_restore(old, new).after
    except Refused as error:
        server, code = None, error.code
    if server is None:
        stored = sum(one.bytes * one.scheme.width / one.scheme.data for one in old.buckets)
        assert (code, stored > min(capacities(Server(tuple(new))).values())) == ("NoRoom", True)
        return
    assert_serves(server)
    assert all(
        one.is_chosen or one.scheme.width <= sum(each.has_objects for each in server.drives) for one in server.buckets
    )


@given(st.lists(st.integers(0, 4), min_size=1, max_size=4), st.lists(st.integers(1, 4), max_size=4))
def test_the_space_check_agrees_with_trying_every_placement(sizes, widths):
    widths = [min(one, len(sizes)) for one in widths]
    placements = product(*(combinations(range(len(sizes)), width) for width in widths))
    fits = any(all(count <= sizes[at] for at, count in Counter(sum(one, ())).items()) for one in placements)
    assert (missing_bytes([(width, 1) for width in widths], sizes) == 0) == fits


@pytest.mark.parametrize(
    "sizes",
    ["8000 4000 4000", "8000 8000 4000 2000", "12000 4000 4000 4000 4000", "8000 8000 8000 6000 4000 4000 2000"],
)
def test_the_real_placement_reaches_the_usable_space_before_a_drive_is_full(sizes):
    server, chunks = started(sizes), 10_000
    placement = Placement(Disk(name.encode(), name, name, one) for name, one in placement_weights(server).items())
    orders = (placement.order(number.to_bytes(4))[: server.default.width] for number in range(chunks))
    files, per_file = Counter(one.node for order in orders for one in order), usable_bytes_of_server(server) / chunks
    for name, size in capacities(server).items():
        assert files[name] * per_file / server.default.data <= 1.05 * size


@pytest.mark.parametrize(
    ("words", "stored_gib", "new_gib", "reason"),
    [
        ("100 100 100 100", 100, 60, ""),
        ("100 100 100 100", 100, 50, "the objects need about 2.6 GiB more"),
        ("100 100 100 100", 199, 100, ""),
        ("100 400 400 400 400", 400, 10, ""),
        ("5s 100 100 100", 50, 3, ""),
        ("5s 100 100 100", 50, 1, "its metadata member"),
    ],
)
def test_a_smaller_replacement_needs_space_for_the_roles_of_its_folder(words, stored_gib, new_gib, reason):
    server = started(words)
    server = holding(server, BucketUsage("b", server.default, stored_gib * GIB))
    server = replace(server, drives=(replace(server.drives[0], works=False, free_bytes=0), *server.drives[1:]))
    with pytest.raises(Refused, match=reason) if reason else nullcontext():
        check_replacement(server, drive(0, new_gib))


@pytest.mark.parametrize(
    ("words", "choices", "scheme"),
    [
        ("100", Choices(), "1"),
        ("100 100", Choices(parity=1), "2"),
        ("100 100 100", Choices(parity=2), "2+1"),
        ("100 100 100 100", Choices(), "2+2"),
        ("100 100 100 100", Choices(parity=1), "3+1"),
        ("100 100 100 100", Choices("3", parity=2), "3"),
        ("800 800 800 800 100", Choices(parity=2), "2+2"),
        ("100 " * 32, Choices(parity=4), "12+4"),
    ],
)
def test_a_takeover_has_the_parity_of_minio_as_far_as_the_drives_allow(words, choices, scheme):
    server = plan_takeover(drives(words), choices).after
    assert (str(server.default), server.choices) == (scheme, choices)
    assert all(one.has_objects for one in server.drives)


@given(new_servers(most=10))
def test_the_protection_names_each_loss_that_the_members_do_not_survive(server):
    text, members = describe_protection(server), [one.members for one in server.drives]
    lost = max(map(sum, combinations(members, server.default.parity)))
    assert ("trilith recover" in text) == (2 * lost >= sum(members) and not server.is_pair)
    assert "backup" in text or lost < sum(members) or max(members) == lost
