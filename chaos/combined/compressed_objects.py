"""Objects of text and noise in a bucket whose compression and scheme keep changing while a client uses it. At the end
all objects must be compressed and readable."""

import itertools
from contextlib import suppress

import trio

from chaos.combined.checks import RECOVERED_S_MAX
from chaos.combined.coded_objects import CodedObjects
from chaos.combined.rewritten_objects import CHANGE_S, SCHEMES
from chaos.load.contents import json_logs
from cluster.errors import TrilithError
from metaraft.protocol.commands.buckets import SetCompression, SetScheme
from metaraft.protocol.compression import Compression
from metaraft.protocol.queries.buckets import GetBucket


class CompressedObjects(CodedObjects):
    """The objects of one site."""

    bucket = "compressed"

    _COMPRESS = SetCompression(bucket, Compression(plain=True, existing=True))
    _DECOMPRESS = SetCompression(bucket, Compression(existing=True))

    async def run(self) -> None:
        """Use the objects, and have them compressed, recoded and decompressed, until cancelled."""
        recodings = [SetScheme(self.bucket, scheme) for scheme in SCHEMES]
        changes: list[SetCompression | SetScheme] = [self._COMPRESS, *recodings, self._DECOMPRESS]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super().run)
            for command in itertools.cycle(changes):
                with suppress(TrilithError):
                    await self._site.meta.commit(command, deadline=trio.current_time() + CHANGE_S)
                    self._site.count("changes of a compressing bucket")
                await trio.sleep(CHANGE_S)

    async def check(self) -> None:
        """Wait until all objects are compressed, and then read them."""
        with trio.move_on_after(RECOVERED_S_MAX) as waited:
            while not await self._is_compressed():  # noqa: ASYNC110 - the steward
                await trio.sleep(1)
        if waited.cancelled_caught:
            self._site.violation(f"after {RECOVERED_S_MAX:.0f} s the bucket {self.bucket} is not compressed")
        await super().check()

    def _content(self, size: int) -> bytes:
        """The noise fills at least one frame, which is stored as it is."""
        return self._random.randbytes(size // 4) + json_logs(self._random, size - size // 4)

    async def _is_compressed(self) -> bool:
        meta, deadline = self._site.meta, trio.current_time() + CHANGE_S
        with suppress(TrilithError):
            await meta.commit(self._COMPRESS, deadline=deadline)
            found = await meta.read(GetBucket(self.bucket), deadline=deadline)
            return not found.converting and found.saved_bytes > found.usage.bytes // 2
        return False
