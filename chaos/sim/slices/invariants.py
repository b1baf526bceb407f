"""The invariants of slices.

| invariant | meaning |
|---|---|
| order | two requests for one key are in flight only if the lease or share of the earlier steward has expired |
| fencing | no command is accepted after a slice of its share has gone to another share |
| level | from level 4 on, a steward without a share finds no work, and its commands are refused |
| rate | all stewards together keep to a rate |
| obstacles | the success of one steward does not hide the error of another |
| convergence | in the end the shares are fair, all keys are sent, and a steward with a share holds the lease |
"""

from collections import defaultdict

import trio

from chaos.sim.chunks.metadata import State
from chaos.sim.chunks.world import World
from metaraft.check.features import wrong_shares
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.replication import NoteLinkError
from metaraft.protocol.commands.steward import AcquireLease, RenewShare
from metaraft.protocol.model import STEWARD_LEASE_MS
from metaraft.protocol.queries import AnyQuery, QueryResult
from metaraft.protocol.queries.replication import BacklogFound, ListBacklog
from metaraft.protocol.results import Failed, LeaseGranted, Result, ShareGranted
from metaraft.protocol.slices import SLICES, SLICES_LEVEL, Share
from metaraft.rows.lookups import feature_level
from metaraft.rows.slices import LEASE_EPOCH_MAX


class CheckedState(State):
    """Metadata that begins at level 3, and the requests that the stewards have sent. `sent` has their keys."""

    def __init__(self, world: World) -> None:
        super().__init__(world, lambda _keys, _command: None, SLICES_LEVEL - 1)
        self.sent: list[str] = []
        self.lease_holder = ""
        self._epochs = [0] * SLICES  # of the newest share that had each slice
        self._granted: dict[int, tuple[Share, int]] = {}  # by epoch, with the time of the last renewal
        self._in_flight: defaultdict[str, dict[int, float]] = defaultdict(dict)  # by key and epoch, until when

    def apply(self, command: AnyCommand, envelope: bytes) -> Result:
        result = super().apply(command, envelope)
        match command, result:
            case AcquireLease(holder), LeaseGranted(epoch):
                self.lease_holder = holder
                self._note_granted(Share(epoch))
            case RenewShare(holder), ShareGranted(lease_epoch, share):
                self.lease_holder = holder if lease_epoch else self.lease_holder
                self._note_granted(share)
            case NoteLinkError(epoch=epoch), _ if not isinstance(result, Failed):
                self._check_accepted(epoch)
        return result

    def answer(self, query: AnyQuery) -> QueryResult:
        found = super().answer(query)
        if isinstance(query, ListBacklog) and isinstance(found, BacklogFound) and found.waiting:
            self._check_level(query.epoch or 0)
        return found

    def note_request(self, key: str, epoch: int, ends_at: float) -> None:
        """A steward sends a request, which stays in flight even if that steward stops."""
        self.sent.append(key)
        for other, until in self._in_flight[key].items():
            _, renewed_ms = self._granted[min(other, epoch)]
            if other != epoch and until > trio.current_time() and self._world.now_ms - renewed_ms < STEWARD_LEASE_MS:
                self._world.fail("order", f"the epochs {other} and {epoch} both send the key {key}")
        self._in_flight[key][epoch] = ends_at

    def _note_granted(self, share: Share) -> None:
        self._world.counts["shares"] += share.epoch not in self._granted
        self._granted[share.epoch] = share, self._world.now_ms
        for number in share.numbers:
            self._epochs[number] = max(self._epochs[number], share.epoch)
        for wrong in wrong_shares(self.rows):
            self._world.fail("order", wrong)

    def _check_level(self, epoch: int) -> None:
        if epoch <= LEASE_EPOCH_MAX and feature_level(self.rows) >= SLICES_LEVEL:
            self._world.fail("level", "a steward works on slices without a share")

    def _check_accepted(self, epoch: int) -> None:
        self._check_level(epoch)
        if any(self._epochs[number] != epoch for number in self._granted[epoch][0].numbers):
            self._world.fail("fencing", f"a command of the former epoch {epoch} was accepted")
