"""The cluster whose buckets are replicated."""

from dataclasses import dataclass

from api.access.call import Call
from api.access.principal import Principal
from api.operations.object_reads import Reads
from cluster.limits import Timings
from metaraft.protocol.calls import MetaCalls

_STEWARD = Principal("", "root", "steward")


@dataclass(frozen=True, slots=True)
class Cluster:
    """This cluster, as the steward of one epoch sees it."""

    cluster_id: str
    meta: MetaCalls
    reads: Reads
    timings: Timings
    epoch: int

    def new_call(self) -> Call:
        return Call(_STEWARD, self.meta.deadline(), "")
