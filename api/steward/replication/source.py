"""The source side of replication: the cluster whose buckets are replicated."""

from dataclasses import dataclass

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.operations.object_reads import ObjectReads
from cluster.errors import suppress_refused
from cluster.limits import Timings
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.queries.objects import GetObject, ObjectFound
from metaraft.protocol.replication import AncestorCluster, Link
from metaraft.protocol.slices import SLICES, Share

_STEWARD = Principal("", "root", "steward")


@dataclass(frozen=True, slots=True)
class SourceCluster:
    """The source cluster of replication, as accessed by the steward that owns `share` of the background work."""

    cluster_id: str
    meta: MetaCalls
    reads: ObjectReads
    timings: Timings
    share: Share
    ancestors: tuple[AncestorCluster, ...] = ()

    @property
    def epoch(self) -> int:
        return self.share.epoch

    def is_responsible_for(self, link: Link) -> bool:
        """Return whether this steward is responsible for a link's work that is not tied to a key, such as its
        verification."""
        return self.share.has_slice(link.link_id % SLICES)

    def new_call(self) -> Call:
        return Call(_STEWARD, self.meta.deadline(), "")

    def cluster_id_at(self, revision: int) -> str:
        """Return the id that the cluster had at a revision. Restoring the cluster from a backup changes the id."""
        return next((one.cluster_id for one in self.ancestors if revision <= one.revision), self.cluster_id)

    async def find_version(self, bucket: str, key: str, which: VersionSelector | None = None) -> ObjectFound | None:
        """Return a version or a delete marker (by default the key's newest), or None if it does not exist."""
        with suppress_refused("NoSuchKey", "NoSuchVersion"):
            return await self.meta.read(GetObject(bucket, key, which=which))
        return None
