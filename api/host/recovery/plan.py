"""Decides which metadata a recovery uses, and which processes the new cluster has.

The functions block, and change nothing.
"""

import os
import shlex
import time
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Literal

from api.host.recovery.quorum import Voters
from api.host.recovery.surviving_files import SurvivingFiles
from cluster.config import ApiConfig, Identity
from cluster.errors import Refused
from cluster.identity import any_node_uses_tcp
from cluster.local.address import guess_new_address
from cluster.local.api_processes import default_api_process_count
from cluster.local.create import ClusterOptions
from cluster.local.hints import trilith_executable
from cluster.local.hosts import is_this_host
from cluster.local.restored import SET_ASIDE_PREFIX, find_restore_record
from cluster.local.setup import HostConfigBackup
from cluster.ports import is_loopback, parse_listen_address
from metaraft.mirror.writer import MirrorMetadata, read_mirror_metadata
from metaraft.raft.history import find_copies_with_minority_history
from metaraft.raft.membership import is_command_batch
from metaraft.rebuild.logs import LogPosition
from metaraft.recovery.newest import no_metadata_error
from metaraft.recovery.sources import MetadataSource

_TIME_FORMAT = "%Y-%m-%d %H:%M:%S UTC"


def choose_metadata_sources(found: SurvivingFiles, wanted: str | None) -> list[MetadataSource]:
    """Return the metadata sources with the `wanted` cluster id or path, or else the sources of the newest cluster.

    The disks cannot identify the cluster, because a restored cluster shares disk ids with its original. The later
    cluster has the higher revisions. Raises Refused (NothingFound, OtherCluster, TwoHistories) if there is no source or
    the sources conflict, and Corrupt (NoMetadata) if none is usable.
    """
    usable = [one for one in found.sources if one.start is not None]
    if not found.sources:
        raise Refused(
            "NothingFound",
            f"{', '.join(map(str, (found.folder, *found.disks)))}: there is no member and no mirror of the metadata. "
            "Specify each disk of this host with --disk, folders that contain members with --member-dir, "
            "and a backup with --backup",
        )
    if damaged := _sources_if_all_damaged(found, wanted):
        return damaged
    if not usable:
        raise no_metadata_error(found.sources)
    newest = max(
        (one for one in usable if wanted in (None, one.cluster_id, str(one.path))),
        key=lambda one: one.revision,
        default=None,
    )
    if newest is None:
        known = ", ".join(sorted({one.cluster_id for one in usable}))
        raise Refused(
            "OtherCluster",
            f"no copy of the metadata has the cluster id or the path {wanted}; "
            f"the metadata that was found belongs to {known}",
        )
    chosen = [one for one in found.sources if one.cluster_id == newest.cluster_id]
    disk_ids = {disk_id for one in chosen for disk_id in one.disk_ids}
    related = {newest.cluster_id, *(one.cluster_id for one in usable if one.disk_ids & disk_ids)}
    owners = {one.path: one.cluster_id for one in usable}
    owners |= {disk: one.cluster_id for disk, one in found.disks.items() if one.disk_id not in disk_ids}
    for path, cluster_id in owners.items():
        if cluster_id not in related:
            raise Refused(
                "OtherCluster",
                f"{path} belongs to cluster {cluster_id}, and {newest.path} to cluster {newest.cluster_id}; give only "
                "the folders and the backup of one cluster",
            )
    if wanted != str(newest.path):
        return _exclude_diverged_sources(chosen)
    return [newest, *(one for one in chosen if _mirror_has_more_lost_changes(one, newest))]


def _exclude_diverged_sources(sources: list[MetadataSource]) -> list[MetadataSource]:
    """Return the metadata sources that share the majority's history, and mark the other sources as forks (copies whose
    history has diverged).

    Raft terms and timestamps are ignored, because a fork may have the higher term and the later time.
    """
    forks, is_decided = find_copies_with_minority_history(sources, MetadataSource.has_forked_from)
    if not is_decided:
        ends = "; ".join(
            f"{one.path} ends at {time.strftime(_TIME_FORMAT, time.gmtime(one.time_ms / 1000))}" for one in forks
        )
        raise Refused(
            "TwoHistories",
            "the copies of the metadata have different histories, because a copy of the cluster has run on its own, "
            f"and no side has the majority: {ends}. Choose one with --from and its path",
        )
    for one in forks:
        one.is_fork = True
    return [one for one in sources if not one.is_fork]


def _mirror_has_more_lost_changes(other: MetadataSource, wanted: MetadataSource) -> bool:
    """Return whether two mirrors (backup copies of the metadata database) both have changes that their members have
    lost, and the mirror `other` has more of the same changes than `wanted`.

    A follower's mirror may end a moment before the leader's. Members that were rolled back reuse the same Raft terms
    and indexes, so the log entries themselves are compared.
    """
    both = other, wanted
    if other.end <= wanted.end or not all(
        one.mirror and (read_mirror_metadata(one.path) or MirrorMetadata()).is_ahead for one in both
    ):
        return False
    last = deque((entry for entry in wanted.entries(LogPosition()) if is_command_batch(entry.data)), maxlen=1)
    return bool(last) and last[0] in other.entries(LogPosition())


def _sources_if_all_damaged(found: SurvivingFiles, wanted: str | None) -> list[MetadataSource]:
    """Return the metadata sources of one cluster if none of their databases can be opened, and otherwise an empty list.

    That cluster is the `wanted` cluster, or else the cluster that owns the disks.
    """
    owners = [one.cluster_id for one in (*found.disks.values(), found.config, *found.sources) if one and one.cluster_id]
    for one in found.sources:
        if owners and not one.cluster_id and one.path in found.members:
            one.cluster_id = owners[0]
    wanted = wanted or next(iter(owners), None)
    own = [one for one in found.sources if one.cluster_id and wanted in (one.cluster_id, str(one.path))]
    if not own or any(one.start is not None for one in own):
        return []
    for disk, format_ in found.disks.items():
        if format_.cluster_id != owners[0]:
            raise Refused("OtherCluster", f"{disk} belongs to cluster {format_.cluster_id}, and not to {owners[0]}")
    return own


def server_folder_arguments(found: SurvivingFiles) -> tuple[str, ...]:
    """Return the folder arguments of `trilith server`, for a cluster that has a server's layout."""
    volumes = (one.parent if one.name.startswith("chunk-") else one for one in found.disks)
    return tuple(
        map(str, dict.fromkeys((found.folder, *(one for one in volumes if not one.is_relative_to(found.folder)))))
    )


def choose_saved_host_config(found: SurvivingFiles, cluster_id: str) -> tuple[bytes, HostConfigBackup | None]:
    """Return the newest saved configuration of this host, or else of any host, both in its stored (packed) form and
    unpacked."""
    setups = [*found.saved_host_configs(cluster_id)]
    own = (pair for pair in setups if not pair[1].host or is_this_host(pair[1].host))
    return next(own, setups[0] if setups else (b"", None))


def require_recovery_needed(voters: Voters, found: SurvivingFiles, host: str, *, force: bool) -> None:
    """Check that a recovery is needed. Raises Refused (HasQuorum) if the old cluster works, or would work once started.

    `host` is this host's old address. `force` allows the recovery if the members look intact but do not start.
    """
    folder = shlex.quote(str(found.folder))
    start_over_hint = ""
    if restored := find_restore_record(found.folder):
        start_over_hint = (
            f". To start over from the old cluster, stop this one and add --from {restored.snapshot.cluster_id}"
        )
    if len(voters.running) >= voters.needed:
        advice = f"`{trilith_executable()} status {folder}` shows what to fix"
        if found.config is None:
            disks = shlex.join(word for disk in found.disks for word in ("--disk", str(disk)))
            others = f"Run `trilith host replace {host}` on another host, and add `{disks}` to the line that it prints"
            advice = others if host else "Stop it first"
        names = ", ".join(sorted(voters.running))
        raise Refused(
            "HasQuorum",
            f"the cluster needs no recovery, because a majority of its members is running ({names}). "
            f"{advice}{start_over_hint}",
        )
    if len(usable := voters.running | voters.intact) >= voters.needed and not force:
        volumes = server_folder_arguments(found) if found.config and found.config.is_server else ()
        start = f"server {shlex.join(volumes)}" if volumes else f"up {folder} --detach"
        raise Refused(
            "HasQuorum",
            f"a majority of the members looks intact ({', '.join(sorted(usable))}), so a recovery is probably not "
            f"needed: start this host with `{trilith_executable()} {start}`. If the members do not start, "
            f"add --force{start_over_hint}",
        )


def options_like_old_host(setup: HostConfigBackup | None, voters: Voters | None, address: str | None) -> ClusterOptions:
    """Return a layout of processes and ports like the one that this host had. `address` replaces its previous address.

    If other hosts had members, the new cluster starts with one member, and gets the others as hosts join.
    """
    if setup is None or voters is None:
        return ClusterOptions(
            chunkds=0, apis=default_api_process_count(), address=address or "", transport="tcp" if address else "unix"
        )
    old = setup.config
    host = address or (setup.host if setup.host and is_this_host(setup.host) else "")
    if setup.host and not host and len({*voters.hosts.values()}) > 1:
        with suppress(ValueError):  # raised if no likely address was found
            host = str(ip_address(guess_new_address(setup.host)))
    apis = [one for one in old.api if one.name in setup.nodes] or [ApiConfig(name="")]
    members = len(voters.hosts) | 1
    if len({*voters.hosts.values()}) > 1:
        members = 1 if host else ClusterOptions.members

    def listen(text: str) -> tuple[str, int]:
        where, port = parse_listen_address(text)
        # Listen only on the loopback address until the port has a TLS certificate again.
        if not is_loopback(where) and not apis[0].insecure_listen:
            return ClusterOptions.listen, port
        return (where if is_this_host(where) else host or ClusterOptions.listen), port

    (objects, port), (admin, admin_port) = listen(apis[0].object_listen), listen(apis[0].operator_listen)
    return ClusterOptions(
        members=members,
        chunkds=0,
        apis=len(apis),
        transport="tcp" if host or (any_node_uses_tcp(old) and not setup.host) else "unix",
        listen=objects,
        port=port,
        admin_listen=admin,
        admin_port=admin_port,
        insecure_listen=apis[0].insecure_listen,
        address=host,
    )


def choose_member_dirs(found: SurvivingFiles, given: Iterable[str]) -> tuple[str, ...]:
    """Return the folders for the new members: the given folders, or else the drives that contain old members."""
    mounts = [one for one in found.folder.glob("meta-*") if os.path.ismount(one)]
    parents = [one.parent for one in found.members if one.parent != found.folder and not os.path.ismount(one)]
    return tuple(given) or tuple(str(one) for one in dict.fromkeys((*mounts, *parents)) if os.access(one, os.W_OK))


def choose_key_file(
    found: SurvivingFiles, given: Path | None, name: Literal["cluster_key", "credentials"]
) -> Path | None:
    """Return the `given` key file, or else the matching file in the old cluster folder, or None."""
    own = found.folder / getattr(found.config.identity if found.config else Identity(), name)
    # An interrupted `trilith join` may have moved the file into a folder of set-aside files.
    aside = found.folder.glob(f"{SET_ASIDE_PREFIX}-*/{own.name}")
    return given or (own if own.exists() else max(aside, key=os.path.getmtime, default=None))
