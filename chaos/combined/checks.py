"""The checks after the faults: the cluster must recover completely, and its metadata, disks and usage counters must
agree."""

import trio

from chaos.combined.site import ClusterUnderTest
from chaos.load.reading import get_json, list_objects
from trilith._client.paths import bucket_path

RECOVERY_TIMEOUT_S = 300.0
"""The time that the cluster may take to repair everything. It covers several rounds of the steward
(`api.steward.repair.reconciler`)."""

_ATTEMPTS = 20


async def wait_for_cluster_recovery(site: ClusterUnderTest) -> None:
    """Wait until both API processes report the state `ok`, and `trilith check` finds no inconsistency between objects,
    replicas, disks and counters.

    Records a violation on timeout.
    """
    began = trio.current_time()
    missing = "the first check did not finish"
    with trio.move_on_after(RECOVERY_TIMEOUT_S):
        while missing := await _describe_recovery_problem(site):  # noqa: ASYNC110 - polls the state of other processes
            await trio.sleep(0.5)
        site.harness.run.add_sample("recovered_s", trio.current_time() - began)
        return
    site.record_violation(f"the cluster has not recovered {RECOVERY_TIMEOUT_S:.0f} s after the faults: {missing}")


async def _describe_recovery_problem(site: ClusterUnderTest) -> str:
    """Return the reason why the cluster has not recovered yet, or the empty string if it has."""
    for number in range(len(site.roles.config.api)):
        status = await get_json(site.roles.access(operator=True, api=number), "/status")
        if status is None:
            return f"API process {number + 1} did not return a status"
        if status["state"] != "ok":
            return f"API process {number + 1} reports the state {status['state']}: {'; '.join(status['reasons'])}"
    if corrupt := site.undetected_corrupt_replicas():
        return f"these corrupt replicas are not repaired yet: {', '.join(map(str, corrupt))}"
    code, output = await site.run_command("check", str(site.roles.folder))
    return "" if code == 0 else f"trilith check: {output.decode()}"


async def check_usage_matches_listing(site: ClusterUnderTest) -> None:
    """Check that the bucket's usage counters match a listing of all its objects, and add the listing to the history.

    The client load must have stopped.
    """
    access, load = site.roles.access(), site.harness.load
    path = bucket_path(load.bucket)
    for _ in range(_ATTEMPTS):
        before = await get_json(access, path)
        began = trio.current_time()
        objects = await list_objects(access, load.bucket)
        if before is None or objects is None or before != await get_json(access, path):
            await trio.sleep(0.5)
            continue
        load.record_listing(began, {entry.key: entry.etag for entry in objects})
        listed = len(objects), sum(entry.size for entry in objects)
        if listed != (before["objects"], before["bytes"]):
            site.record_violation(
                f"the bucket's usage counters show {before['objects']} objects with {before['bytes']} bytes, "
                f"but its listing has {listed[0]} objects with {listed[1]} bytes"
            )
        return
    site.record_violation(
        "the bucket's usage and listing could not be read, or the usage kept changing after the load had stopped"
    )
