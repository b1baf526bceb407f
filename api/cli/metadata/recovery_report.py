"""What `trilith recover` prints: what it has found, what cannot come back, and what the operator does next."""

import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from urllib.parse import urlsplit

import click

from api.backup.verified import Verified
from api.cli.output import print_json, table
from api.client.progress import shown
from api.http.timestamps import iso_time
from api.operator.status.report import listed
from api.recovery.census import Census
from api.recovery.losses import LOSSES_FILE, Losses
from api.recovery.quorum import Voters
from api.recovery.remains import Remains, free_aside
from cluster.local.create import Shape
from cluster.local.hints import other_cluster, program
from cluster.local.restored import OldDisk
from cluster.local.setup import Secrets, Setup, named_files, unpack_setup
from cluster.text import plural
from metaraft.raft.membership import RESIZE_LEVEL
from metaraft.rebuild.logs import Position
from metaraft.recovery.sources import Source

_SHOWN_MAX = 10
"""Objects of each kind that the text names."""

_CONTENT = {
    "backup": "can be filled in from the backup",
    "other_disks": "cannot be read unless missing disks return",
    "nowhere": "cannot come back, because no known disk has the content",
}


@dataclass(frozen=True)
class Server:
    """The arguments and the root user of `trilith server`."""

    folders: tuple[str, ...]
    root_name: str


@dataclass(frozen=True)
class Findings:
    """`state` is the rebuilt metadata, and `disks` has the folders to adopt by their ids. `secrets` is None if no
    cluster key opens the secrets in the `setup`. `has_root` says whether the root key is known."""

    found: Remains
    state: Verified
    disks: dict[str, Path]
    census: Census
    setup: Setup | None
    secrets: Secrets | None
    voters: Voters | None
    shape: Shape
    key_file: Path | None
    has_root: bool
    backup: str | None
    losses: Losses
    server: Server | None

    @property
    def missing_disks(self) -> list[OldDisk]:
        return [one for one in self.state.disks if one.state != "removed" and one.disk_id not in self.disks]

    @property
    def is_whole(self) -> bool:
        """Whether all disks, objects and keys are here, and no damaged source may have had a later state."""
        is_damaged = any(one.damage for one in self.found.sources)
        has_keys = all(one.opens for one in self.state.named_keys)
        return has_keys and not (self.missing_disks or self.census.unreadable or is_damaged)

    @property
    def other_hosts(self) -> list[str]:
        """The addresses of the other hosts that had a member or a missing disk."""
        hosts = {*(self.voters.hosts.values() if self.voters else ()), *(one.host for one in self.missing_disks)}
        return sorted(hosts - {"", self.setup.host if self.setup else ""})


def print_findings(findings: Findings, *, as_json: bool) -> None:
    """Print the report that precedes any change."""
    state, census = findings.state.snapshot, findings.census
    sources = [_source(one, findings) for one in findings.found.sources]
    warnings = [*_damage(findings), *_lost_changes(findings), *_lost_setup(findings), *findings.found.unreadable]
    if as_json:
        print_json(
            {
                "cluster_id": state.cluster_id,
                "complete_until": iso_time(state.state_time_ms),
                "sources": sources,
                "disks": {disk_id: str(folder) for disk_id, folder in findings.disks.items()},
                "missing_disks": findings.missing_disks,
                "objects": census.objects,
                "readable": census.readable,
                "unreadable": census.unreadable,
                "unreadable_objects": census.named,
                "losses": findings.losses,
                "warnings": warnings,
            }
        )
        return
    extent = "with losses" if findings.losses.counts else "complete"
    click.echo(f"Metadata of cluster {state.cluster_id}, {extent} up to {iso_time(state.state_time_ms)}:")
    click.echo(table([("", *one.values()) for one in sources]))
    click.echo(f"Disks:\n{table([('', *row) for row in _disks(findings)])}")
    click.echo("Objects, with all versions and unfinished uploads:")
    click.echo(f"  {census.readable:,} of {census.objects:,} are on this host")
    for content, counts in census.unreadable.items():
        buckets = listed([f"{count:,} in {bucket}" for bucket, count in counts.most_common()])
        click.echo(f"  {counts.total():,} {_CONTENT[content]} ({buckets})")
        for one in islice((one for one in census.named if one.content == content), _SHOWN_MAX):
            which = f"upload {one.upload_id}" if one.upload_id else f"version {one.version_id}"
            click.echo(f"    {one.bucket}/{shown(one.key)} {which}")
        if counts.total() > _SHOWN_MAX:
            click.echo("    ...; --plan --json names up to 100,000")
    if (losses := findings.losses).counts:
        click.echo(
            "\n  ".join(("No copy of the metadata is whole. The count above leaves out lost rows:", *losses.lines))
        )
        if more := losses.counts.total() - len(losses.lines):
            click.echo(f"  and {more:,} more; the recovery writes all to {LOSSES_FILE}")
    click.echo("\n  ".join(("Warnings:", *map(shown, warnings))))


def _source(one: Source, findings: Findings) -> dict[str, str]:
    state = findings.state.snapshot
    if one.cluster_id not in ("", state.cluster_id):
        note = f"not used; --from {one.cluster_id} chooses it"
    else:
        note = "damaged" if one.damage else ("the newest" if one.end == Position(state.term, state.index) else "")
    path = findings.backup if one.kind == "backup" else one.path
    return {"kind": one.kind, "path": str(path), "until": iso_time(one.time_ms) if one.time_ms else "", "note": note}


def _disks(findings: Findings) -> Iterator[tuple[str, str]]:
    names = {one.disk_id: one.node for one in findings.state.disks}
    for folder, one in findings.found.disks.items():
        note = "" if one.disk_id in findings.disks else ", left out because it was removed from the cluster"
        yield names.get(one.disk_id, "added later"), f"{folder}{note}"
    old = findings.setup.config if findings.setup else None
    folders = {node.name: f" at {old.path(node.directory)}" for node in old.chunkd} if old else {}
    for disk in findings.missing_disks:
        place = f"{disk.host and ' on '}{disk.host}{folders.get(disk.node, '')}"
        yield disk.node, f"missing; it was{place or f' in the zone {disk.zone}'}"


def _damage(findings: Findings) -> Iterator[str]:
    for one in findings.found.sources:
        if one.damage:
            yield f"The {one.kind} {one.path} is damaged, and may have had further objects: {one.damage}"
        if (packed := one.setup()) and unpack_setup(packed) is None:
            yield f"The settings in {one.path} are damaged, or are those of a later release."
    if unknown := findings.census.unknown_files:
        files = plural(unknown, "file on the disks belongs", "files on the disks belong")
        yield f"{files} to no object of this state. Later writes and failed uploads leave such files."


def _lost_changes(findings: Findings) -> Iterator[str]:
    state = findings.state.snapshot
    own = [one for one in findings.found.sources if one.cluster_id == state.cluster_id]
    newest = [one for one in own if one.end == Position(state.term, state.index)]
    kinds = {one.kind for one in newest}
    latest = max(own, key=lambda one: one.end).members
    slots = {one.owner.slot for one in own if one.owner and not one.damage and latest.votes(*one.owner[1:])}
    if findings.voters and len(slots) >= findings.voters.needed and max(one.end.entry for one in own) == state.index:
        yield "A majority of the members is here. Unless these are old copies, no acknowledged change is lost."
        return
    yield (
        f"Changes after {iso_time(state.state_time_ms)} are lost, even if they were acknowledged. They may include a "
        "withdrawn key or a legal hold."
    )
    ahead = [one.path for one in own if one.kind != "member" and one.end.entry > state.index and not one.damage]
    for path in ahead:
        yield f"{path} has changes that this state lacks, as after a return to an old image. --from chooses it."
    stopped = [one for one in own if one.mirror and not one.damage and one.mirror.stopped_cleanly()]
    if "member" in kinds and len(latest.assignments) != 1:
        yield "The other members may have acknowledged changes without this one."
    elif not ahead and any(one in stopped for one in newest):
        if latest.assignments.keys() <= {one.mirror.slot for one in stopped if one.mirror}:
            yield "The mirror ends with a clean stop. If the cluster has not run since, there are no such changes."
        else:
            yield "The mirror ends with a clean stop, but the mirror of a follower can lack the last second."
    elif "mirror" in kinds:
        yield "A mirror lacks the last second before a crash, or more if its drive had failed."
    if voters := findings.voters:
        yield from (f"{other_cluster(host)}." for host in sorted({voters.hosts[name] for name in voters.foreign}))
    if others := listed(findings.other_hosts):
        yield (
            f"Hosts that are only cut off look the same as lost ones ({others}). If a majority of the members can "
            "start, start them instead, and nothing is lost. Otherwise keep clients away from those hosts."
        )
        yield "If other hosts have disks left, run this with --plan there too, and recover where the time is latest."


def _lost_setup(findings: Findings) -> Iterator[str]:
    setup, files = findings.setup, findings.secrets.files if findings.secrets else {}
    if lost := [key for key in findings.state.access_keys if not key.opens]:
        keys = plural(len(lost), "access key of a user is", "access keys of users are")
        yield f"{keys} lost without the old cluster key (--cluster-key-file)."
    if not findings.has_root and findings.server:
        yield f"The root key is lost. Set MINIO_ROOT_USER={findings.server.root_name} and MINIO_ROOT_PASSWORD again."
    elif not findings.has_root:
        yield f"The root key will be new, unless you give {'--cluster-key-file or ' * bool(setup)}--credentials-file."
    if setup is None:
        yield "No source has the settings, so they get their defaults."
        return
    if findings.secrets is None:
        yield "The secrets of targets, the audit webhook and the certificate for clients need the old cluster key."
    for name in named_files(setup.config):
        if name not in files and not (findings.found.folder / name).exists():
            yield f"The settings name the file {name}, which this host lacks."
    if setup.host not in ("", new := findings.shape.address):
        yield f"This host had the address {setup.host}, and will {f'use {new}' if new else 'have none'}; see --address."


def next_steps(findings: Findings) -> Iterator[str]:
    """Lines that say what to do after the start, each followed by its commands."""
    folder, missing = shlex.quote(str(findings.found.folder)), findings.missing_disks

    def command(words: str) -> str:
        return f"    {program()} {words} --dir {folder}"

    if findings.losses.counts:
        yield "  Read what is lost, and open what was closed, before lifecycle rules expire hidden versions:"
        yield f"    cat {shlex.quote(str(free_aside(findings.found.folder) / LOSSES_FILE))}"
    if others := findings.other_hosts:
        options = "" if findings.shape.address else " --address ADDRESS"
        options += " --members 5" if findings.voters and len(findings.voters.hosts) > Shape.members else ""
        yield "  Let the other hosts, or new ones, join. Add their old disks to the printed line by --disk:"
        if findings.state.snapshot.level < RESIZE_LEVEL:
            yield command(f"level --raise {RESIZE_LEVEL}")
        yield command(f"host add --count {len(others)}{options}")
    if missing:
        yield "  Add each missing disk that turns up on this host, and each new drive:"
        yield command("disk add FOLDER")
    if "backup" in findings.census.unreadable:
        yield "  Fill in the content that only the backup has:"
        yield command(f"backup check --repair --from {shlex.quote(findings.backup or '')}")
    if missing:
        yield "  Remove the disks that are lost for good:"
        yield from (command(f"disk remove {disk.node}") for disk in missing)
    url, former = (findings.setup.config.s3.public_url, findings.setup.host) if findings.setup else ("", "")
    if urlsplit(url).hostname in {*others, former} - {findings.shape.address}:
        yield f"  The public URL {url} is not that of this host. If no host returns with that address, change it:"
        yield command("settings set s3.public_url=URL")
    yield "  Replication, notifications, expiry, backups and the freeing of space are paused. When the data is right:"
    yield command("resume")
    if server := findings.server:
        yield f"  Stop it, and start your server with its usual options and variables (root is {server.root_name}):"
        yield f"    {program()} down {folder}"
        yield f"    {program()} server {shlex.join(server.folders)}"
        if findings.missing_disks:
            yield "  Give it each new drive too, after `trilith disk add`."
