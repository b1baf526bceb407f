"""A client whose objects are rewritten in the background while it uses them.

The bucket switches between replicas and erasure coding, and a lifecycle rule moves some objects to another storage
class. At the end, all rewrites must complete.
"""

import itertools
from contextlib import suppress

import msgspec
import trio

from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.coded_objects import SCHEME, ErasureCodingWorkload
from cluster.errors import TrilithError
from metaraft.protocol.classes import STANDARD, storage_class_name
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.model import CODED_BYTES_MIN, Parts, Replicated, Scheme
from metaraft.protocol.queries.objects import GetObject
from metaraft.protocol.rewrites import target_storage_format
from trilith._client.paths import bucket_path

STORAGE_CLASS = "STANDARD_IA"
"""The storage class to which the lifecycle rule moves objects. It shares the disks of STANDARD, because the test
cluster has too few disks for two pools."""

TRANSITION_ABOVE_BYTES = 3 * CODED_BYTES_MIN // 2
"""The size above which the lifecycle rule moves an object to the other storage class. Half of all objects are
larger."""

SCHEMES: tuple[Scheme, ...] = (Replicated(3), SCHEME)

CHANGE_INTERVAL_S = 15.0
"""The time between two changes of the bucket's redundancy scheme. Faults often keep a rewrite from finishing within
this time."""

_RULE = {
    "Filter": {"ObjectSizeGreaterThan": TRANSITION_ABOVE_BYTES},
    "Status": "Enabled",
    "Transitions": [{"Date": "2020-01-01", "StorageClass": STORAGE_CLASS}],
}


class RewriteWorkload(ErasureCodingWorkload):
    """Writes, reads and verifies the objects of a bucket while their redundancy scheme and storage class change."""

    bucket = "rewritten"

    async def store(self) -> None:
        """Store the permanent objects, and create the storage class and the lifecycle rule."""
        await super().store()
        await self._site.meta.commit(AddClass(STORAGE_CLASS, SCHEME), deadline=trio.current_time() + RECOVERY_TIMEOUT_S)
        path = f"{bucket_path(self.bucket)}/lifecycle"
        response = await self._connection.request("PUT", path, body=msgspec.json.encode(_RULE))
        assert response.status < 300, response.body

    async def run(self) -> None:
        """Write and read objects while repeatedly changing the bucket's redundancy scheme, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super().run)
            for scheme in itertools.cycle(SCHEMES):
                with suppress(TrilithError):
                    deadline = trio.current_time() + CHANGE_INTERVAL_S
                    await self._site.meta.commit(SetScheme(self.bucket, scheme), deadline=deadline)
                    self._site.count("changes of a scheme")
                await trio.sleep(CHANGE_INTERVAL_S)

    async def check(self) -> None:
        """Wait until every object has the expected storage class and redundancy scheme, and then verify all objects."""
        with trio.move_on_after(RECOVERY_TIMEOUT_S) as waited:
            for target in self._bodies:
                # Polls until the steward has rewritten the object.
                while not await self._is_rewrite_complete(target.rpartition("/")[2]):  # noqa: ASYNC110
                    await trio.sleep(1)
        if waited.cancelled_caught:
            self._site.record_violation(
                f"after {RECOVERY_TIMEOUT_S:.0f} s, {target} still has the wrong storage class or redundancy scheme"
            )
        await super().check()

    async def _is_rewrite_complete(self, key: str) -> bool:
        try:
            found = await self._site.meta.read(
                GetObject(self.bucket, key), deadline=trio.current_time() + CHANGE_INTERVAL_S
            )
        except TrilithError:
            return False
        version = found.version
        assert isinstance(version.body, Parts), (
            "an object that was stored by a single PUT must have a body of the type Parts"
        )
        has_class = storage_class_name(version) == (
            STORAGE_CLASS if version.size > TRANSITION_ABOVE_BYTES else STANDARD
        )
        return has_class and all(
            map(target_storage_format(found.bucket, version).has_target_scheme, version.body.parts)
        )
