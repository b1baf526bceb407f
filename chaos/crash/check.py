"""Checks that a member starts after a crash with everything that it had acknowledged.

`python -P -m chaos.crash.check CLUSTER_TOML REFERENCE` reads folder names from stdin and checks each folder. It runs as
a separate process, because a corrupt database may crash it.
"""

import contextlib
import random
import sys
from pathlib import Path

import msgspec

from cluster.config import Config, load
from cluster.errors import TrilithError
from metaraft.journal.journal import Journal
from metaraft.raft.core import RaftCore
from metaraft.raft.log import BrokenInvariant
from metaraft.raft.membership import Membership, SlotAssignment
from metaraft.storage.database import Store


class ReferenceEntry(msgspec.Struct, frozen=True, array_like=True):
    """A log entry of the member whose run was recorded, and the set hash (checksum) of all database rows after applying
    that entry."""

    index: int
    term: int
    data: bytes
    set_hash: str


class RecoveredState(msgspec.Struct, frozen=True):
    """The state that a member recovered from a crashed folder, or the reason why it failed.

    `last` is the index of the last log entry, and `applied` is the applied index before the log was replayed. `error`
    describes a failure, and `signal` is the signal that killed the process, if any.
    """

    last: int = 0
    applied: int = 0
    term: int = 0
    voted_for: int | None = None
    error: str = ""
    signal: int = 0


def describe_lost_state(found: RecoveredState, acknowledged: ReferenceEntry, slot: int) -> str:
    """Describe what the recovered member has lost, or return the empty string if it has lost nothing.

    `acknowledged` is the last entry that the member in `slot` acknowledged as the leader. The member's term and its
    vote for itself were durable before it became the leader. Without them, it could vote a second time in that term.
    """
    if found.last < acknowledged.index:
        return f"log entry {acknowledged.index} was acknowledged but is missing"
    if found.term < acknowledged.term:
        return (
            f"the recovered term is {found.term}, but log entry {acknowledged.index} of term {acknowledged.term} was "
            "acknowledged"
        )
    if found.term == acknowledged.term and found.voted_for != slot:
        return (
            f"the recovered vote of term {found.term} is for member {found.voted_for}, "
            f"but member {slot} was the leader in that term"
        )
    return ""


def check_recovery(folder: Path, config: Config, steps: dict[int, ReferenceEntry]) -> RecoveredState:
    """Recover a single member from `folder`, and compare its log and rows with `steps`, the log entries and row
    checksums of the recorded run. Modifies the folder."""
    node = config.member[0]
    with contextlib.ExitStack() as stack:
        journal = Journal.open(
            folder / "journal",
            cluster_id=config.cluster_id,
            slot=node.slot,
            incarnation=node.incarnation,
            limits=config.limits,
        )
        stack.callback(journal.close)
        store = Store.open(folder / "store", cluster_id=config.cluster_id, limits=config.limits)
        stack.callback(store.close)
        scrubbed = store.verify_rows()
        if scrubbed.set_hash != steps[scrubbed.applied].set_hash:
            return RecoveredState(
                error=f"the database rows at log index {scrubbed.applied} differ from the recorded run"
            )
        last, before = journal.last_index, store.applied
        term, voted_for = journal.term, journal.voted_for
        for entry in journal.entries(journal.first_index, last + 1, 1 << 40):
            step = steps.get(entry.index)
            if step is None or (step.term, step.data) != (entry.term, entry.data):
                return RecoveredState(error=f"log entry {entry.index} differs from the recorded run")
        committed = _elect_member_and_commit_entry(journal, store.applied, config)
        if committed > store.applied:
            store.apply(journal.entries(store.applied + 1, committed + 1, 1 << 40))
        if store.applied <= last:
            return RecoveredState(
                error=f"the member is the leader, but has committed its log only up to index {store.applied} of {last}"
            )
        if store.summarize().set_hash != steps[last].set_hash:
            return RecoveredState(
                error=f"the database rows differ from the recorded run after applying the log up to index {last}"
            )
        return RecoveredState(last=last, applied=before, term=term, voted_for=voted_for)


def _elect_member_and_commit_entry(journal: Journal, applied: int, config: Config) -> int:
    """Run Raft until the single member is elected and has committed its first new entry, and return the commit
    index."""
    now = 0.0
    member = config.member[0]
    core = RaftCore(
        slot=member.slot,
        incarnation=member.incarnation,
        membership=Membership({member.slot: SlotAssignment(member.incarnation)}),
        journal=journal,
        applied=applied,
        now=now,
        random=random.Random(1),
        timings=config.timings,
        limits=config.limits,
    )
    last = journal.last_index
    while core.status.commit <= last:
        now = max(now, core.next_wakeup(now)) + 0.001
        ready = core.step(inbox=[], proposals=[], reads=0, now=now)
        if ready.sync:
            journal.sync()
        if now > 100:
            break
    return core.status.commit


def main() -> None:
    """Read one folder name per line from stdin, check it, and print the result as one line of JSON (a
    `RecoveredState`)."""
    config = load(Path(sys.argv[1]))
    listed = msgspec.msgpack.decode(Path(sys.argv[2]).read_bytes(), type=list[ReferenceEntry])
    steps = {step.index: step for step in listed}
    for line in sys.stdin:
        try:
            found = check_recovery(Path(line.rstrip("\n")), config, steps)
        except (TrilithError, BrokenInvariant, OSError, AssertionError) as error:
            found = RecoveredState(error=f"{type(error).__name__} {getattr(error, 'code', '')}: {error}")
        print(msgspec.json.encode(found).decode(), flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
