"""What the status says about the erasure codings that buckets use. Pure."""

from collections.abc import Collection, Iterator, Mapping, Sequence

from api.data.coding.placement import not_carried
from api.data.layout import usable_coded_bytes
from api.operator.schema import CodingFacts
from api.operator.status.protection import listed
from chunkd.protocol.messages import NodeStatus
from cluster.text import plural
from metaraft.protocol.model import Coded, Disk, Scheme, SpaceInfo


def codings(buckets: Mapping[Scheme, Sequence[str]]) -> dict[Coded, Sequence[str]]:
    """The coded schemes with the names of their buckets, narrowest first."""
    coded = {scheme: names for scheme, names in buckets.items() if isinstance(scheme, Coded)}
    return dict(sorted(coded.items(), key=lambda item: (item[0].disks, item[0].m)))


def coding_facts(
    coded: Mapping[Coded, Sequence[str]], disks: Collection[Disk], statuses: Collection[NodeStatus], reserve: int
) -> list[CodingFacts]:
    """The facts of each coding. `statuses` are those of the disks that serve."""
    return [
        CodingFacts(
            k=scheme.k,
            m=scheme.m,
            buckets=len(names),
            carried=not_carried(scheme, disks) is None,
            usable_bytes=usable_coded_bytes(disks, statuses, scheme, reserve) if names else None,
        )
        for scheme, names in coded.items()
    ]


def coding_reasons(coded: Mapping[Coded, Sequence[str]], space: SpaceInfo) -> Iterator[str]:
    """The stripes at risk, and the codings that the disks cannot carry."""
    if space.repair is not None and space.repair.fragile:
        yield f"{plural(space.repair.fragile, 'coded chunk')} would not survive the loss of a further zone"
    for scheme, names in coded.items():
        if reason := not_carried(scheme, space.disks):
            buckets = f"{plural(len(names), 'coded bucket')} ({listed(names)})"
            yield f"too few disks for {buckets if names else 'objects that await their rewrite'}: {reason}"
