"""Decides which folder of a two-drive server runs its only member. Does no I/O.

* A member that a failover has replaced is ignored, so a drive that returns never leads.
* If no working folder has the member, the folder with its complete mirror gets it. The member builds its files there
  when it starts (`metaraft.repair.failover`).
* A wrong suspicion costs no change, because neither drive accepts changes without the other (`metaraft.mirror.pair`).

A drive that was replaced or removed still serves reads of its old data if a server is started on it alone.
"""

from collections.abc import Collection, Mapping
from itertools import permutations

from api.host.folders.folder import HostFolder
from api.host.folders.node_locations import FolderContents
from cluster.config import Config
lazy from metaraft.mirror.pair_records import newer_member_error


def contents_after_failover(
    config: Config, found: Mapping[HostFolder, FolderContents]
) -> Mapping[HostFolder, FolderContents]:
    """Return the contents of the folders, with the only member in the folder that should run it."""
    if len(config.member) != 1:
        return found
    name, slot = config.member[0].name, config.member[0].slot
    holders = [one for one in found if name in found[one].nodes and not has_replaced_member(one, found)]
    chosen = holders
    if all(one.failure for one in holders):
        mirrors = [
            one
            for one in found
            if found[one].nodes and not one.problem and (config.cluster_id, slot) in one.scan.complete_mirrors
        ]
        # A read-only drive still serves reads, so its member is given up only if the new member fits.
        chosen = [one for one in mirrors if not holders or one.scan.has_space_for_failover] or holders
    elif working := [one for one in holders if not one.failure and one.scan.lineage.built_from]:
        chosen = [one for one in holders if one in working or not one.failure]

    def nodes(one: HostFolder) -> Mapping[str, str]:
        others = {node: inner for node, inner in found[one].nodes.items() if node != name}
        return others | {name: name} if one in chosen else others

    return {one: contents._replace(nodes=nodes(one)) for one, contents in found.items()}


def require_no_outdated_member(folders: Collection[HostFolder]) -> None:
    """Raise Refused (NewerMember) if a failover has used a mirror that lacked changes of the old member."""
    for one, other in permutations(folders, 2):
        if one.scan.lineage.is_newer_than(other.scan.lineage):
            raise newer_member_error(one.path, other.path)


def has_replaced_member(folder: HostFolder, folders: Collection[HostFolder]) -> bool:
    """Return whether a failover has replaced the member in `folder` with the member in one of the `folders`."""
    return any(folder.scan.lineage.is_replaced_by(other.scan.lineage) for other in folders)
