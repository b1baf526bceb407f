"""Describes the layout that `trilith server` would have on a list of folders, for `--plan`. Changes nothing."""

from collections.abc import Sequence
from copy import replace
from pathlib import Path
from typing import Self

import msgspec

from api.host.admin.layout import read_server, server_as_last_planned
from api.host.folders.folder_set import FolderSet
from api.host.folders.unmounted import refuse_unmounted_drives
from cluster.errors import Refused
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.server_drives import DiskSpace, describe_server, disk_of_folder, measure_new_drive
from cluster.local.supervisor import load_supervisor_config, supervisor_pid
from cluster.planner.model import Choices, Server
from cluster.planner.plan import is_noticeably_better, plan_first_start, plan_growth, plan_improvement
from cluster.planner.space import usable_bytes_of_server
from cluster.planner.text import describe_gain, describe_layout, describe_plan


class LayoutPreview(msgspec.Struct, frozen=True):
    """A planned layout. `default` is the scheme of new buckets, and `lines` describe the layout to its owner."""

    with_objects: list[str]
    members: list[str]
    default: str
    usable_bytes: int
    lines: list[str]

    @classmethod
    def of_server(cls, server: Server, texts: Sequence[str]) -> Self:
        return cls(
            [one.folder for one in server.drives if one.has_objects],
            [one.folder for one in server.drives for _ in range(one.members)],
            str(server.default),
            usable_bytes_of_server(server),
            "\n".join(texts).splitlines(),
        )


def preview_start(paths: Sequence[Path], given: Choices) -> LayoutPreview:
    """Return the layout that a start on these folders with the `given` choices leads to. Blocks.

    Raises Refused if the folders do not make up one server, and OSError if a new drive fails.
    """
    folders = FolderSet(paths, is_server=True, check=lambda _: None)
    if not folders.inspect():
        if any(one.scan.nodes for one in folders.folders):
            raise Refused("FolderNotEmpty", "the folders contain data of a cluster, but none has its configuration")
        refuse_unmounted_drives(paths, given.metadata_drive)
        server = plan_first_start([*map(measure_new_drive, paths)], given).after
        return LayoutPreview.of_server(server, [describe_layout(server)])
    if is_reachable_by_other_hosts(folders.config):
        raise Refused("NotAServer", "this cluster is open to other hosts, so new folders only become additional disks")
    running = next((one.path for one in folders.used_folders if supervisor_pid(one.path) is not None), None)
    server = _read_stopped_server(folders) if running is None else read_server(load_supervisor_config(running))
    listed, layout = {one.path: one for one in folders.server_folders}, folders.layout
    is_growing = layout.is_changing and bool(layout.previous_disks)
    is_growing &= not (layout.leaving or layout.cancel or layout.is_reverting)
    if is_growing:
        disks = {path: disk_of_folder(folders.config, one) for path, one in listed.items()}
        known = replace(server, drives=tuple(one for one in server.drives if one.folder in disks))
        server = server_as_last_planned(known, folders.config, layout, disks, layout.previous_disks)
    drives = [
        replace(one, works=one.works and one.folder in listed and listed[one.folder].works) for one in server.drives
    ]
    new = [measure_new_drive(one.path) for one in folders.new_folders]
    is_moved = given.metadata_drive not in ("", server.choices.metadata_drive)
    parity = given.parity or (server.choices.parity if folders.config.takeover else 0)
    server = replace(
        server, drives=(*drives, *new), choices=replace(given, scheme=server.choices.scheme, parity=parity)
    )
    lines = [*map(folders.describe_finding, folders.findings())]
    if new or is_moved or is_growing:
        server = (plan := plan_growth(server)).after
        lines.append(describe_plan(plan))
        if running is None:
            lines.append("the server is stopped, so it checks only at its start whether its buckets can be converted")
    else:
        lines.append(describe_layout(server))
        if all(one.works for one in drives) and is_noticeably_better(better := plan_improvement(server)):
            lines.append(
                f"the server keeps this layout, but `trilith disk layout` shows a better one: {describe_gain(better)}"
            )
    return LayoutPreview.of_server(server, lines)


def _read_stopped_server(folders: FolderSet) -> Server:
    config, layout, disks = folders.config, folders.layout, {}
    for one in folders.server_folders:
        name = disk_of_folder(config, one)
        weight = int(name not in layout.without_objects)
        drive = measure_new_drive(Path(one.path)) if one.works else None
        disks[name] = DiskSpace(weight, drive.total_bytes, drive.free_bytes) if drive else DiskSpace(weight)
    return describe_server(config, layout, folders.choices, folders.server_folders, disks)
