"""A client that stores partly compressible objects in a bucket whose compression and redundancy scheme keep changing.

At the end, all objects must be compressed and readable.
"""

import itertools
from contextlib import suppress

import trio

from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.coded_objects import ErasureCodingWorkload
from chaos.combined.rewritten_objects import CHANGE_INTERVAL_S, SCHEMES
from chaos.load.contents import generate_json_logs
from cluster.errors import TrilithError
from metaraft.protocol.commands.buckets import SetCompression, SetScheme
from metaraft.protocol.compression import Compression
from metaraft.protocol.queries.buckets import GetBucket


class CompressionWorkload(ErasureCodingWorkload):
    """Writes, reads and verifies the objects of a bucket while its compression setting changes."""

    bucket = "compressed"

    _COMPRESS = SetCompression(bucket, Compression(plain=True, existing=True))
    _DECOMPRESS = SetCompression(bucket, Compression(existing=True))

    async def run(self) -> None:
        """Write and read objects while cycling the bucket through compression, new redundancy schemes and
        decompression, until cancelled."""
        recodings = [SetScheme(self.bucket, scheme) for scheme in SCHEMES]
        changes: list[SetCompression | SetScheme] = [self._COMPRESS, *recodings, self._DECOMPRESS]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super().run)
            for command in itertools.cycle(changes):
                with suppress(TrilithError):
                    await self._site.meta.commit(command, deadline=trio.current_time() + CHANGE_INTERVAL_S)
                    self._site.count("changes of a compressing bucket")
                await trio.sleep(CHANGE_INTERVAL_S)

    async def check(self) -> None:
        """Wait until all objects are compressed, and then verify their content."""
        with trio.move_on_after(RECOVERY_TIMEOUT_S) as waited:
            while not await self._compress_bucket_and_check_done():  # noqa: ASYNC110 - polls the steward's progress
                await trio.sleep(1)
        if waited.cancelled_caught:
            self._site.record_violation(
                f"the bucket {self.bucket} is still not compressed after {RECOVERY_TIMEOUT_S:.0f} s"
            )
        await super().check()

    def _generate_content(self, size: int) -> bytes:
        """Return content of which a quarter is random bytes and the rest is compressible JSON.

        The random part fills at least one compression frame, which is then stored uncompressed.
        """
        return self._random.randbytes(size // 4) + generate_json_logs(self._random, size - size // 4)

    async def _compress_bucket_and_check_done(self) -> bool:
        meta, deadline = self._site.meta, trio.current_time() + CHANGE_INTERVAL_S
        with suppress(TrilithError):
            await meta.commit(self._COMPRESS, deadline=deadline)
            found = await meta.read(GetBucket(self.bucket), deadline=deadline)
            return not found.converting and found.saved_bytes > found.usage.bytes // 2
        return False
