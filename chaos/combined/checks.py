"""What must be true after the faults: the cluster is whole again, and all its records agree."""

import trio

from api.client.paths import bucket_path
from chaos.combined.site import Site
from chaos.load.reading import get_json, list_objects

RECOVERED_S_MAX = 300.0
"""How long the cluster may take to repair everything: several rounds of the steward
(`api.steward.repair.reconciler`)."""

_ATTEMPTS = 20


async def wait_recovered(site: Site) -> None:
    """Wait until both APIs report the state `ok`, and `trilith check` finds no difference between objects, replicas,
    disks and counters. A timeout is a violation."""
    began = trio.current_time()
    missing = "nothing was checked"
    with trio.move_on_after(RECOVERED_S_MAX):
        while missing := await _missing(site):  # noqa: ASYNC110 - the state of other processes
            await trio.sleep(0.5)
        site.harness.run.sample("recovered_s", trio.current_time() - began)
        return
    site.violation(f"not recovered {RECOVERED_S_MAX:.0f} s after the faults: {missing}")


async def _missing(site: Site) -> str:
    """What is not as it should be, if anything."""
    for number in range(len(site.roles.config.api)):
        status = await get_json(site.roles.access(operator=True, api=number), "/status")
        if status is None:
            return f"API {number + 1} has no status"
        if status["state"] != "ok":
            return f"API {number + 1} reports {status['state']}: {'; '.join(status['reasons'])}"
    if corrupt := site.unrepaired():
        return f"corrupt replicas {', '.join(map(str, corrupt))}"
    code, output = await site.run_command("check", str(site.roles.folder))
    return "" if code == 0 else f"trilith check: {output.decode()}"


async def compare_usage(site: Site) -> None:
    """Without load: compare the bucket's usage with a listing of all its objects, and that with the history."""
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
            site.violation(
                f"usage is {before['objects']} objects with {before['bytes']} bytes; "
                f"the listing has {listed[0]} with {listed[1]}"
            )
        return
    site.violation("usage and listing were not read, or did not stay equal without load")
