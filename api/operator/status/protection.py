"""Says which losses the layout of a cluster survives. It describes the layout, not which nodes are up at present.

The cluster survives the loss of a host, a drive or a zone if all of these hold:

* A majority of the members remains.
* No write can be acknowledged by the lost disks alone (`metaraft.protocol.zones`).
* The remaining disks can acknowledge a write.
* The lost disks have at most m fragments of any stripe.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

import trio

from api.data.coding.bucket_schemes import schemes_in_use
from api.data.layout import Site, grouped
from api.operator.schema import ProtectionFacts
from cluster.errors import TrilithError
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.model import Coded, Replicated, Scheme, scheme_for
from metaraft.protocol.zones import ZONES_LEVEL, Zones

NAMES_MAX = 5
"""Names in one sentence."""

FRESH_S_PER_BUCKET = 0.01
"""How long the list of buckets is reused, for each bucket in it. Reading the list then takes a fixed share of the time,
however many buckets there are."""

_NUMBERS = ("one", "two", "three", "four", "five", "six", "seven", "eight", "nine")


@dataclass(frozen=True, slots=True)
class Cluster:
    """The sites of the members and of the disks, the default number of replicas, and the highest feature level that
    all members know. `codings` has the names of the buckets of each coded scheme that
    the disks carry."""

    members: Sequence[Site]
    disks: Sequence[Site]
    copies: int
    level: int
    codings: Mapping[Coded, Sequence[str]] = field(default_factory=dict)
    classes: Mapping[str, Scheme] = field(default_factory=dict)

    @property
    def replicated(self) -> list[Scheme]:
        """The schemes of replicas: the default one, and that of the small objects in each storage class."""
        return [Replicated(self.copies), *(scheme_for(scheme, 0) for scheme in self.classes.values())]

    def domains(self, key: Callable[[Site], str]) -> dict[str, list[Site]]:
        """Members and disks by host, drive or zone."""
        return grouped([*self.members, *self.disks], key)

    def harm(self, lost: Sequence[Site]) -> str:
        """Why the cluster does not survive the loss of these members and disks; empty if it does."""
        members = [site for site in lost if not site.disk_id]
        if 2 * len(members) >= len(self.members):
            return f"the metadata has no quorum without {listed([site.name for site in members])}"
        disks = {site.disk_id: site.name for site in lost if site.disk_id}
        by_zone = self.level >= ZONES_LEVEL
        pools = {site.disk_id: site.pool for site in self.disks if site.pool}
        zones = Zones({site.disk_id: site.zone if by_zone else site.name for site in self.disks}, pools)
        scheme, names = Replicated(self.copies), listed([*disks.values()])
        if any(zones.is_durable(one, zones.pool(one.pool) & disks.keys()) for one in self.replicated):
            return f"a write may be acknowledged by {names} alone"
        if disks and not zones.is_durable(scheme, zones.pool(0) - disks.keys()):
            return f"writes stop without {names}"
        for name, other in self.classes.items():
            if disks and not zones.is_durable(scheme_for(other, 0), zones.pool(other.pool) - disks.keys()):
                return f"writes to the class {name} stop without {names}"
        for coded in (*self.codings, *(other for other in self.classes.values() if isinstance(other, Coded))):
            if zones.fragments_max(coded, zones.pool(coded.pool) & disks.keys()) > coded.m:
                return f"objects coded {coded.k}+{coded.m} may have too many fragments on {names}"
        return ""


def protection(cluster: Cluster, single_copy_buckets: Sequence[str], *, is_spread: bool = True) -> ProtectionFacts:
    """What the layout survives. `is_spread` is false while chunks have too many files on one host or drive."""
    hosts = cluster.domains(lambda site: site.host)
    drives = cluster.domains(lambda site: site.drive)
    host_harms, drive_harms = _harms(cluster, hosts), _harms(cluster, drives)
    survives_drive = not drive_harms.keys() - {""}
    if "" in drives:  # A node has never named its drive. The loss of that drive costs at most the node's host.
        survives_drive &= not host_harms
    lines = []
    if len(hosts) == len(drives) == 1 and "" not in drives:
        lines.append("one disk: no protection against its loss")
    elif not is_spread and not host_harms:
        lines.append("no host may be lost yet: the steward is still spreading chunks over the hosts")
    else:
        lines += _verdict("host", hosts, host_harms, lambda host: f"host {host or 'localhost'}")
        if "" not in drives and (host_harms or drive_harms):
            lines += _drive_verdict(drives, drive_harms, is_spread=len(hosts) > 1)
        lines += _zone_verdict(cluster, len(hosts))
    lines += _coding_verdict(cluster)
    if single_copy_buckets:
        lines.append(f"buckets with one copy survive no loss: {listed(single_copy_buckets)}")
    return ProtectionFacts(not host_harms and is_spread, survives_drive and is_spread, len(single_copy_buckets), lines)


def _harms(cluster: Cluster, domains: dict[str, list[Site]]) -> dict[str, str]:
    return {name: harm for name, sites in domains.items() if (harm := cluster.harm(sites))}


def _verdict(
    kind: str, domains: dict[str, list[Site]], harms: dict[str, str], title: Callable[[str], str]
) -> Iterator[str]:
    if len(domains) == 1:
        yield f"one {kind}: no protection against its loss"
    elif not harms:
        count = len(domains)
        yield f"survives the loss of any one of {_NUMBERS[count - 1] if count <= len(_NUMBERS) else count} {kind}s"
    else:
        for name, harm in [*harms.items()][:NAMES_MAX]:
            yield f"no protection against the loss of {title(name)}: {harm}"


def _drive_verdict(drives: dict[str, list[Site]], harms: dict[str, str], *, is_spread: bool) -> Iterator[str]:
    if is_spread and len(drives) == 1:
        yield "all hosts store their data on the same drive of one machine, whose loss is not survived"
    else:
        yield from _verdict("disk", drives, harms, lambda drive: f"the disk of {drives[drive][0].name}")


def _zone_verdict(cluster: Cluster, hosts: int) -> Iterator[str]:
    """Zones get a sentence only if they group hosts, as racks do. A member is in the zone of its host's disks."""
    zone_of = {site.host: site.zone for site in cluster.disks}
    is_by_host = all(zone_of[site.host] == site.zone for site in cluster.disks)
    if is_by_host and 1 < len(set(zone_of.values())) < len(zone_of) == hosts:
        zones = cluster.domains(lambda site: zone_of[site.host])
        yield from _verdict("zone", zones, _harms(cluster, zones), lambda zone: f"zone {zone}")


def _coding_verdict(cluster: Cluster) -> Iterator[str]:
    """Disks that share a drive are not lost one by one, so their number is no protection."""
    drives = [site.drive for site in cluster.disks if site.drive]
    shared = "; but disks share drives" if len({*drives}) < len(drives) else ""
    for scheme, names in cluster.codings.items():
        disks = "any one disk" if scheme.m == 1 else f"any {scheme.m} disks"
        verdict = f"coded {scheme.k}+{scheme.m} survive the loss of {disks}"
        yield (f"buckets {verdict}: {listed(names)}" if names else f"objects that are still {verdict}") + shared


def listed(names: Sequence[str]) -> str:
    """The first names, and how many more there are."""
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more


class BucketSchemes:
    """The names of the buckets of each scheme."""

    def __init__(self, meta: Metadata) -> None:
        self._meta = meta
        self._names: dict[Scheme, list[str]] = {}
        self._fresh_until = -math.inf

    async def read(self, deadline: float) -> Mapping[Scheme, Sequence[str]]:
        """The names; those of the last reading if the metadata does not respond."""
        if trio.current_time() >= self._fresh_until:
            with suppress(TrilithError):
                self._names = await schemes_in_use(MetaCalls(self._meta, until=deadline))
                self._fresh_until = trio.current_time() + FRESH_S_PER_BUCKET * sum(map(len, self._names.values()))
        return self._names
