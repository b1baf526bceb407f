"""The status section for this host's folders, as its supervisor reports them (`api.host.folders`)."""

from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from api.operator.schema import StatusFacts
from api.operator.status.report import RootCause, SectionReport, StatusInputs
from cluster.config import Config
from cluster.local.change_waits import ChangeWait, read_change_wait
from cluster.local.server_layout import default_redundancy
from cluster.work_folder import KEEP_DRIVE, UNCHECKED_DRIVE_REMEDY, FolderFinding, server_folders


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report the folders that do not work, a change of the drives, and the files that were repaired."""
    for one in map(_without_disk_removal, survey.folder_problems) if survey.space is None else survey.folder_problems:
        survey.covered.update(one.nodes)
        wait = read_change_wait(survey.config.base) if one.drives and one.progress else ChangeWait()
        cause = RootCause(one.subject, one.nodes, one.remedy, drives=one.drives) if one.nodes or one.progress else None
        report.add(
            one.severity,
            one.text if cause else one.text_with_remedy,
            *one.words,
            cause=cause,
            progress=one.progress,
            folder=one.folder,
            since_ms=one.since_ms or None,
            waits_for=tuple(_describe_waits(survey, one, wait)) if one.progress else (),
            cancel=one.cancel,
        )
        if wait.needs_operator:  # a separate problem, because progress sends no alert
            report.add("degraded", f"the change of the drives is waiting for {wait.text}", *wait.words)


def current_member_folders(config: Config) -> dict[tuple[str, str], str]:
    """Return the folder of a server's only member, by host and name. A failover may have changed it since the other
    nodes have read the configuration."""
    found = server_folders(config.base) if len(config.member) == 1 else ()
    names = {node.name for node in config.member}
    return {("", name): str(Path(one.path, name)) for one in found for name in names.intersection(one.nodes)}


def mark_nodes_on_failed_drives(facts: StatusFacts, problems: list[FolderFinding]) -> None:
    """Mark the nodes on the drives that the supervisor has found dead or read-only.

    A node may only detect that at its next write, and there are no writes without a quorum.
    """
    faults = {name: f"its drive has failed ({one.failure})" for one in problems if one.failure for name in one.nodes}
    for disk in facts.chunkds:
        if disk.name in faults and disk.state in ("ok", "starting", "full"):
            disk.state, disk.reason = "read_only", faults[disk.name]
    for member in facts.members:
        if member.name in faults and member.up and not member.drive_fault:
            member.refusal, member.shortage = "DriveReadOnly", faults[member.name]


def _without_disk_removal(finding: FolderFinding) -> FolderFinding:
    """Return a finding for a cluster without a quorum, in which neither a repair nor the removal of a disk can run."""
    if finding.words[:2] == ("disk", "remove"):
        return replace(finding, words=(), remedy="Add that folder to the command line again")
    if finding.remedy == UNCHECKED_DRIVE_REMEDY:
        return replace(finding, remedy=f"{KEEP_DRIVE} yet. First bring back a majority of the metadata members")
    return finding


def _describe_waits(survey: StatusInputs, change: FolderFinding, step: ChangeWait) -> Iterator[str]:
    """Yield what a change of the drives is waiting for: its current step, and the faults that hold up that step."""
    facts = survey.facts
    if survey.space is None:
        yield "a quorum of the metadata members"
        return
    if step.text:
        yield step.text
    elif not change.drives:
        yield "the new drive's processes to start and catch up" if change.nodes else "the data to be rebuilt"
    others = [one for one in facts.chunkds if one.name not in change.nodes]
    needed = default_redundancy(survey.config, len(facts.chunkds)).width
    # Data moves only if the disks that stay have a place for each of its replicas or fragments.
    if sum(one.state == "ok" and not one.is_draining for one in facts.chunkds) < needed:
        for one in (one for one in others if one.state not in ("ok", "starting")):
            fault = {"failed": "has failed", "new_disk": "is not in use yet"}.get(one.state, f"is {one.state}")
            yield f"the disk {one.folder or one.name}, which {fault.replace('_', '-')}"
