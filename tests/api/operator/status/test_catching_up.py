"""The status says how a member catches up, and warns of a database that nears its limit."""

from functools import partial

from msgspec.structs import replace

from api.operator.status import handler
from cluster.limits import GIB
from metaraft.protocol.messages import CatchUp, CopyProgress, MemberStatus
from tests.api.operator.status.watched import parse_command, watched


async def test_the_state_of_a_member_is_shown_with_reason_and_remedy(monkeypatch):
    fields, facts = {}, handler.members.build_member_status
    monkeypatch.setattr(
        handler.members, "build_member_status", lambda status, *rest: facts(replace(status, **fields), *rest)
    )
    async with watched() as cluster:
        fields.update(database_bytes=GIB * 13 // 16, map_bytes=GIB)
        command = "trilith settings set limits.map_bytes=2GiB"
        await cluster.shows("ok", 0, "uses 81 %", command)
        parse_command(command)
        fields.update(catch_up=CatchUp("log", 12_000))
        await cluster.shows("degraded", 0, "from the log, and has 12,000 entries left")
        fields.update(catch_up=CatchUp("copy", 5, 1, GIB, 4 * GIB, "no free space"))
        await cluster.shows("degraded", 0, "from meta-1, and has received 25 %", "failed: no free space")
        fields.update(catch_up=CatchUp("check", 5, 1, GIB, 2 * GIB))
        await cluster.shows("degraded", 0, "is verifying the 2.0 GiB", "(50 % done)")


async def test_a_running_copy_is_shown_with_its_progress(monkeypatch):
    copies = (CopyProgress("a backup", "copy", 43),)
    monkeypatch.setattr("tests.metaraft.memory_member.MemberStatus", partial(MemberStatus, copies=copies))
    async with watched() as cluster:
        found = [one["text"] for one in (await cluster.facts())["findings"] if one["severity"] == "fact"]
        assert "meta-1 is making a copy of the metadata for a backup or a check (43 % done)" in found
