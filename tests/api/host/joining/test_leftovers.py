"""Which folders of members are deleted after hosts have joined."""

from pathlib import Path

import pytest

from api.host.joining import invite
from api.operator.admin.hosts.locations import MemberLocation
from cluster.config import TcpAddress
from cluster.local.create import ClusterOptions, _build_config

ELSEWHERE = TcpAddress("10.0.0.2", 9010)


async def test_only_a_retired_folder_whose_successor_votes_elsewhere_is_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = _build_config(tmp_path, ClusterOptions(members=5), None)
    monkeypatch.setattr(invite, "own_host_address", lambda _: "10.0.0.1")
    monkeypatch.setattr(
        invite, "read_folder_incarnation", lambda folder: "old" if (folder / "journal").exists() else ""
    )
    for member in config.member:
        (tmp_path / member.name / "journal").mkdir(parents=True)
    members = [
        MemberLocation("meta-1", TcpAddress("10.0.0.1", 9010), retired=("old",)),
        MemberLocation("meta-2", ELSEWHERE, retired=("old",)),
        MemberLocation("meta-3", ELSEWHERE, retired=("old",), votes=False),
        MemberLocation("meta-4", ELSEWHERE, retired=("older",)),
    ]
    assert await invite.remove_moved_members(config, members) == ["meta-2"]
    assert await invite.remove_moved_members(config, members) == []
    assert [member.name for member in config.member if not config.path(member.directory).exists()] == ["meta-2"]

    disk = tmp_path / "meta-3" / "disk"
    disk.mkdir()
    assert await invite.remove_moved_members(config, [MemberLocation("meta-3", ELSEWHERE, retired=("old",))]) == [
        "meta-3"
    ]
    assert [*disk.parent.iterdir()] == [disk]
