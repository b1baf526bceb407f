"""Decides whether a host can be stopped safely, for the status, the health checks and `trilith down`.

A host may stop if all of these hold:

* The up-to-date members of the other hosts are a majority.
* Another host serves clients.
* The working disks of the other hosts can acknowledge a write of each scheme.
* Each chunk stays readable. That follows from the schemes once all chunks have their replicas in different zones. So no
  host with a working disk may stop before the repair has finished.

If a condition cannot be determined, the host may not stop.
"""

from collections.abc import Iterator

from api.core.data.write_targets import too_few_disks_error
from api.operator.schema import HostFacts
from api.operator.status.report import StatusInputs, join_names
from metaraft.protocol.model import ErasureCoded, Replicated, SpaceInfo, scheme_for_part

SUBJECTS = ("replicas", "protection")
"""The status sections that are needed to decide whether a host can be stopped. Reading them also loads the redundancy
schemes of the buckets."""


def why_host_is_needed(survey: StatusInputs, host: HostFacts) -> str:
    """Return the reason why the host cannot be stopped safely, or the empty string if it can."""
    facts = survey.facts
    if len(facts.hosts) == 1:
        return "it is the only host"
    if survey.space is None:
        return "the metadata has no quorum"
    voters, behind = {one.name for one in facts.members if not one.joining}, _lagging_or_down_voters(survey)
    if 2 * len(voters.difference(behind, host.members)) <= len(voters):
        return "the metadata would lose its quorum" + (
            f" (down or catching up: {join_names(behind)})" if behind else ""
        )
    if not _serving_api_processes(survey).difference(host.services):
        return "no other host serves clients"
    if any(name in facts.unknown for name in SUBJECTS):
        return "the state of the replicas is not known"
    return next(_reasons_disks_are_needed(survey, survey.space, host), "")


def why_cluster_has_not_recovered(survey: StatusInputs, host: HostFacts) -> str:
    """Return the reason why the cluster has not fully recovered since this host started, or the empty string."""
    idle = [one.name for one in survey.facts.chunkds if one.name in host.disks and one.state in ("down", "starting")]
    if behind := [*_lagging_or_down_voters(survey), *idle]:
        return f"down or catching up: {join_names(behind)}"
    return _why_repair_is_unfinished(survey)


def is_last_host_started(survey: StatusInputs, host: HostFacts) -> bool:
    """Return whether other hosts serve clients, and all of them started before this host.

    Each process reports its own start time, so all hosts arrive at the same order.
    """
    started, serving = survey.workers.started_s, _serving_api_processes(survey)
    up = {one.host for nodes in (survey.facts.members, survey.facts.chunkds) for one in nodes if one.up}
    own = min(started.get(name, 0.0) for name in {survey.facts.api.name, *serving.intersection(host.services)})
    others = [
        min(started.get(name, 0.0) for name in apis)
        for one in survey.facts.hosts
        if one is not host and one.name in up and (apis := serving.intersection(one.services))
    ]
    return bool(others) and max(others) < own


def _serving_api_processes(survey: StatusInputs) -> set[str]:
    running = (one.name for one in survey.facts.services if one.role == "api" and one.state == "up")
    return {name for name in running if survey.workers.phases.get(name) not in ("starting", "leaving")}


def _lagging_or_down_voters(survey: StatusInputs) -> list[str]:
    """Return the voting members that could not acknowledge a commit now."""
    leader = next((one.slot for one in survey.members if one.name == survey.facts.leader), None)
    return [
        one.name
        for one, own in zip(survey.facts.members, survey.members, strict=True)
        if not one.joining
        and (not one.up or one.error or one.refusal or one.catch_up or own.is_learner or own.leader != leader)
    ]


def _why_repair_is_unfinished(survey: StatusInputs) -> str:
    under_replicated = survey.facts.under_replicated
    # Ignore lost chunks, because no repair brings them back.
    if under_replicated is not None and (under_replicated.at_least or under_replicated.chunks != under_replicated.lost):
        return "chunks lack replicas until all disks are back and the repair has finished"
    return ""


def _reasons_disks_are_needed(survey: StatusInputs, space: SpaceInfo, host: HostFacts) -> Iterator[str]:
    up = {bytes.fromhex(one.disk_id): one for one in survey.facts.chunkds if one.up}
    if not (own := {disk_id for disk_id, one in up.items() if one.name in host.disks}):
        return
    targets, (_, buckets) = survey.nodes.write_targets(space), survey.memory.schemes
    users = {one.storage_class.scheme: f"the class {name}" for name, one in space.classes.items()}
    users |= {
        scheme: f"the bucket {names[0]}" if names else "a previous erasure coding scheme"
        for scheme, names in buckets.items()
    }
    for scheme, user in (users or {Replicated(survey.config.copies): "new buckets"}).items():
        left = {
            one: "failed" if up[one].drive_fault else up[one].state
            for one in targets.disks_across_zones(scheme.pool)
            if one in up and one not in own
        }
        if any(too_few_disks_error(targets.zones, one, left) for one in (scheme, scheme_for_part(scheme, 0))):
            yield f"too few disks would be left for writes to {user}"
        here = own & targets.zones.pool_disk_ids(scheme.pool)
        if here and scheme.disks == 1:
            yield f"each object of {user} has only one copy"
        if isinstance(scheme, ErasureCoded) and targets.zones.storable_fragments_max(scheme, here) > scheme.m:
            yield f"objects of {user} may have too many fragments on this host"
    if survey.has_unconverted_single_copies:
        yield "objects may have only one copy until they are converted"
    if survey.facts.crowded:
        yield "chunks have several replicas on one host until the steward has spread them"
    under_replicated = survey.facts.under_replicated
    # A host whose disks have all failed may stop, unless they still serve chunks that can be read nowhere else.
    if own & survey.serving_disks.keys() or (under_replicated is not None and under_replicated.unreachable):
        yield _why_repair_is_unfinished(survey)
