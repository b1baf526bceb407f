"""The invariants of slices, the parts of the key space that the stewards divide among themselves.

| invariant | meaning |
|---|---|
| order | two requests for one key are in flight only if the share of the earlier steward has expired |
| fencing | no command is accepted after a slice of its share has been given to another share |
| rate | all stewards together stay within a rate limit |
| obstacles | the success of one steward does not hide the error of another |
| convergence | in the end, the shares are fair, and all keys are sent |
"""

from collections import defaultdict

import trio

from chaos.sim.chunks.metadata import SimulatedMetadata
from chaos.sim.chunks.world import World
from metaraft.check.features import find_overlapping_steward_assignments
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.replication import RecordLinkError
from metaraft.protocol.commands.steward import RenewShare
from metaraft.protocol.model import STEWARD_LEASE_MS
from metaraft.protocol.results import Failed, Result, ShareGranted
from metaraft.protocol.slices import SLICES, Share


class SliceCheckingMetadata(SimulatedMetadata):
    """The simulated metadata, extended to check the invariants of how stewards divide the key space into slices.

    `sent` has the keys of all requests that the stewards have sent.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world, lambda _keys, _command: None)
        self.sent: list[str] = []
        # For each slice of the key space, the epoch (sequence number) of its newest assignment to a steward.
        self._epochs = [0] * SLICES
        # Maps the epoch (sequence number) of each steward's assignment to the assigned slices of the key space and the
        # time of their last renewal.
        self._granted: dict[int, tuple[Share, int]] = {}
        # The time at which each pending replication request finishes, keyed by object key and then by the epoch (the
        # sequence number of the work assignment) of the sending steward.
        self._in_flight: defaultdict[str, dict[int, float]] = defaultdict(dict)

    def apply(self, command: AnyCommand, envelope: bytes) -> Result:
        result = super().apply(command, envelope)
        match command, result:
            case RenewShare(), ShareGranted(share=share):
                self._record_slice_assignment(share)
            case RecordLinkError(epoch=epoch), _ if not isinstance(result, Failed):
                self._check_fencing(epoch)
        return result

    def record_request(self, key: str, epoch: int, ends_at: float) -> None:
        """Record that a steward sends a request for a key, and check that no other live steward is sending the same
        key.

        The request stays in flight even if its steward stops.
        """
        self.sent.append(key)
        for other, until in self._in_flight[key].items():
            _, renewed_ms = self._granted[min(other, epoch)]
            if other != epoch and until > trio.current_time() and self._world.now_ms - renewed_ms < STEWARD_LEASE_MS:
                self._world.fail(
                    "order", f"the stewards with epochs {other} and {epoch} are both sending the key {key}"
                )
        self._in_flight[key][epoch] = ends_at

    def _record_slice_assignment(self, share: Share) -> None:
        self._world.counts["shares"] += share.epoch not in self._granted
        self._granted[share.epoch] = share, self._world.now_ms
        for number in share.slice_numbers:
            self._epochs[number] = max(self._epochs[number], share.epoch)
        for wrong in find_overlapping_steward_assignments(self.rows):
            self._world.fail("order", wrong)

    def _check_fencing(self, epoch: int) -> None:
        if any(self._epochs[number] != epoch for number in self._granted[epoch][0].slice_numbers):
            self._world.fail("fencing", f"a command with the outdated epoch {epoch} was accepted")
