"""The losses that a layout survives."""

from dataclasses import replace

import pytest

from api.core.data.layout import DiskLocation
from api.operator.status.protection import ClusterLayout, assess_failure_tolerance
from metaraft.protocol.model import ErasureCoded

THREE_HOSTS = "survives the loss of any one of three hosts"
ONE_HOST = "one host: no protection against its loss"


def cluster(members: str, disks: str, *, copies: int = 3) -> ClusterLayout:
    """Each word is a node: the letter of its host, the digit of its drive (`?`: unknown), and a disk's zone."""

    def drive(word: str) -> str:
        return "" if word[1] == "?" else word[1]

    return ClusterLayout(
        [DiskLocation(f"meta-{n}", b"", "", word[0], drive(word)) for n, word in enumerate(members.split(), 1)],
        [
            DiskLocation(f"chunk-{n}", bytes([n]), word[2], word[0], drive(word))
            for n, word in enumerate(disks.split(), 1)
        ],
        copies,
    )


def no_host(host: str, why: str) -> str:
    return f"no protection against the loss of host {host}: {why}"


@pytest.mark.parametrize(
    ("layout", "host", "drive", "summary"),
    [
        (
            cluster("a1 a1 a1", "a1x a1y a1z"),
            False,
            False,
            ["all 3 disks are on one drive: no protection against its loss"],
        ),
        (cluster("a1 a1 a?", "a1x a1y a1z"), False, False, [ONE_HOST]),
        (cluster("a1 a2 a3", "a1x a2y a3z"), False, True, [ONE_HOST, "survives the loss of any one of three drives"]),
        (
            cluster("a4 a4 a4", "a1x a2y a3z"),
            False,
            False,
            [
                ONE_HOST,
                "no protection against the loss of the drive of meta-1: the metadata has no quorum without meta-1, "
                "meta-2, meta-3",
            ],
        ),
        (cluster("a1 b2 c3", "a1x b2y c3z"), True, True, [THREE_HOSTS]),
        (cluster("a1 b2 c?", "a1x b2y c?z"), True, True, [THREE_HOSTS]),
        (cluster("a1 b2 c3", "a1x a4x b2y b5y c3z c6z"), True, True, [THREE_HOSTS]),
        (
            cluster("a1 b1 c1", "a1x b1y c1z"),
            True,
            False,
            [
                THREE_HOSTS,
                "all hosts store their data on the same drive of one machine, "
                "so there is no protection against its loss",
            ],
        ),
        (
            cluster("a1 b2 c3", "a1x b2y c3z a4w"),
            False,
            True,
            [
                no_host("a", "a write may be acknowledged by chunk-1, chunk-4 alone"),
                "survives the loss of any one of four drives",
            ],
        ),
        (
            cluster("a? a? b?", "a?x b?y"),
            False,
            False,
            [
                no_host("a", "the metadata has no quorum without meta-1, meta-2"),
                no_host("b", "writes stop without chunk-2"),
            ],
        ),
        (
            cluster("a? b? c?", "a?x b?y c?z", copies=1),
            False,
            False,
            [no_host(host, f"a write may be acknowledged by chunk-{n} alone") for n, host in enumerate("abc", 1)],
        ),
        (
            cluster("a1 b2 c3", "a1x b2y c3z d4x"),
            True,
            True,
            ["survives the loss of any one of four hosts", "survives the loss of any one of three zones"],
        ),
        (
            cluster("a1 b2 d4", "a1x b2y c3z d4x"),
            True,
            True,
            [
                "survives the loss of any one of four hosts",
                "no protection against the loss of zone x: the metadata has no quorum without meta-1, meta-3",
            ],
        ),
    ],
)
def test_a_layout_survives_what_its_hardware_survives(
    layout: ClusterLayout, host: bool, drive: bool, summary: list
) -> None:
    found = assess_failure_tolerance(layout, [])
    assert (found.survives_host, found.survives_drive, found.summary) == (host, drive, summary)


def test_only_the_first_buckets_with_one_copy_are_named() -> None:
    found = assess_failure_tolerance(cluster("a1 b2 c3", "a1x b2y c3z"), list("abcdefg"))
    assert found.summary == [
        THREE_HOSTS,
        "buckets with one copy do not survive the loss of a disk: a, b, c, d, e and 2 more",
    ]


CODED = "buckets with erasure coding 4+2 survive the loss of any 2 disks"
RECOVERY = "; but the loss of 2 drives with metadata needs `trilith recover`, which may lose the last writes"


@pytest.mark.parametrize(
    ("disks", "host", "drive", "last"),
    [
        ("a1x a4x b2y b5y c3z c6z", True, True, f"{CODED}: photos{RECOVERY}"),
        ("a1x a4x b7y b5y c8z c6z", True, True, f"{CODED}: photos"),
        ("a1x a1x a1x b2y b2y c3z c3z", True, True, f"{CODED}: photos; but disks share drives"),
        ("a1x a4x a7w b2y b5y c3z c6z", False, True, f"{CODED}: photos{RECOVERY}"),
    ],
)
def test_a_coding_survives_the_loss_of_m_disks(disks, host, drive, last):
    found = assess_failure_tolerance(replace(cluster("a1 b2 c3", disks), codings={ErasureCoded(4, 2): ["photos"]}), [])
    assert (found.survives_host, found.survives_drive, found.summary[-1]) == (host, drive, last)


def test_a_drive_with_more_than_m_disks_is_not_survived():
    layout = replace(cluster("a7 a8 a9", "a1p a2q a2r a3s a4t", copies=5), codings={ErasureCoded(4, 1): ["photos"]})
    why = "objects with erasure coding 4+1 may have too many fragments on chunk-2, chunk-3"
    assert (
        f"no protection against the loss of the drive of chunk-2: {why}" in assess_failure_tolerance(layout, []).summary
    )


def test_no_host_may_be_lost_while_chunks_are_not_spread() -> None:
    facts = assess_failure_tolerance(cluster("a1 b2 c3", "a1a b2b c3c"), [], is_spread=False)
    assert not facts.survives_host
    assert facts.summary == [
        "the loss of a host cannot be tolerated yet: the steward is still spreading chunks over the hosts"
    ]


@pytest.mark.parametrize(
    ("drives", "line"),
    [
        ("1? 2? 3?", "the system does not show whether the nodes share a drive"),
        ("sda sdb 3?", "no protection against the loss of the drive of meta-1, which nodes with an unknown drive may"),
    ],
)
def test_an_unknown_drive_is_not_a_separate_one(drives, line):
    layout, names = cluster("a1 a2 a3", "a1x a2y a3z"), [f"boot/{one}" for one in drives.split()]
    members, disks = (
        [replace(site, drive=name) for site, name in zip(sites, names, strict=True)]
        for sites in (layout.members, layout.disks)
    )
    found = assess_failure_tolerance(replace(layout, members=members, disks=disks), [])
    assert (found.survives_drive, found.drive_risk[: len(line)]) == (False, line)
