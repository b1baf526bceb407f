"""Which members a member connects to after its start."""

from types import SimpleNamespace

import pytest
import trio

from cluster.config import Config, MemberConfig
from metaraft.protocol.messages import AddressAnnouncement, encode
from metaraft.raft.membership import AddLearner, Membership, PromoteLearner, RemoveSlot, SlotAssignment
from metaraft.server.membership_sync import MembershipSync

MEMBERS = tuple(
    MemberConfig(name=f"meta-{slot}", slot=slot, incarnation=f"{slot}", listen=f"unix:/{slot}", directory="m")
    for slot in (1, 2, 3)
)
FIRST = Membership({member.slot: SlotAssignment(member.incarnation) for member in MEMBERS})
GROWN = FIRST.with_change(AddLearner(4, "4", "unix:/4"), 5).with_change(PromoteLearner(4, "4"), 6)


def started(applied, in_force):
    """The sync of slot 1, and the addresses that it dials by slot."""
    dialled = {}
    channels = SimpleNamespace(
        by_slot={},
        connect=lambda slot, _name, place: dialled.update({slot: str(place)}),
        close=lambda slot: dialled.pop(slot, None),
    )
    config, store = Config(format=1, cluster_id="", member=MEMBERS), SimpleNamespace(membership=applied)
    sync = MembershipSync(config, MEMBERS[0], "1", store, channels, callers=None, histories=None)
    sync.update_connections(in_force)
    return sync, dialled


@pytest.mark.parametrize("slot", [3, 4])
@pytest.mark.parametrize("is_applied", [False, True])
async def test_a_member_is_dialled_until_its_removal_is_applied(autojump_clock, slot, is_applied):
    """A removal in the log may never be committed, and the member that it names may lead by now."""
    removed = GROWN.with_change(RemoveSlot(slot), 7)
    sync, dialled = started(removed if is_applied else FIRST, removed)
    with trio.move_on_after(0.5):
        await sync.run()
    sync.handle_address_announcement(4, encode(AddressAnnouncement("unix:/4", GROWN.index)))
    assert dialled == {other: f"unix:/{other}" for other in (2, 3, 4) if not is_applied or other != slot}
