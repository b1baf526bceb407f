"""Contents that compress, and the bucket `default` of a whole cluster."""

import json
from random import Random

import trio

from api.protocols.s3.protocol import xml
from chaos.load.contents import generate_json_logs
from cluster.limits import MIB, Limits
from metaraft.check.references import find_wrong_counters
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.compression import FRAME_BYTES
from tests.api.core.kms.keyed_cluster import Keyed
from tests.api.whole_cluster import CLUSTER_KEY
from tests.polling import TIMEOUT_S, until
from tests.steady import skip_idle_time

LOGS = generate_json_logs(Random(1), MIB + 7777)
NOISE = Random(1).randbytes(2 * FRAME_BYTES)
MIXED = LOGS[:300_000] + NOISE + LOGS[300_000:]
"""Its third frame does not shrink."""

SMALL_PARTS = Limits(disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0, map_bytes=1 << 30, part_bytes_min=1)


class Compressing(Keyed):
    def __init__(self, cluster):
        super().__init__(cluster)
        skip_idle_time()

    async def set(self, setting="compression", **body):
        await self.cluster.put(f"/buckets/default/{setting}", json.dumps(body).encode())

    async def commit(self, command):
        return await self.cluster.apps.meta.commit(command, deadline=trio.current_time() + TIMEOUT_S)

    async def upload(self, key, *parts, headers=None):
        """A part is its content, or the key and the first and last byte of a source."""
        upload, listed = await self.begin(key, headers or {}), []
        for number, part in enumerate(parts, 1):
            path = f"/default/{key}?partNumber={number}&uploadId={upload}"
            if isinstance(part, bytes):
                etag = (await self.root("PUT", path, part)).headers["etag"]
            else:
                source = {
                    "x-amz-copy-source": f"default/{part[0]}",
                    "x-amz-copy-source-range": f"bytes={part[1]}-{part[2]}",
                }
                etag = xml.parse((await self.root("PUT", path, headers=source)).body, "CopyPartResult").value("ETag")
            listed.append(xml.group("Part", xml.element("PartNumber", number), xml.element("ETag", etag)))
        done = await self.root(
            "POST", f"/default/{key}?uploadId={upload}", xml.document("CompleteMultipartUpload", listed)
        )
        assert done.status == 200, done.body

    async def start_steward(self):
        file = self.cluster.config.path(self.cluster.config.identity.cluster_key)
        file.touch(0o600)
        file.write_text(CLUSTER_KEY.hex())
        await self.cluster.start("steward-1")

    async def settled(self):
        """Wait for the steward. Returns the bytes that the bucket saves, after a check of all counters."""
        shown = await until(lambda: self.cluster.get("/buckets/default"), lambda answer: not answer.json["converting"])
        assert find_wrong_counters(self.cluster._memory._rows) == WrongCounters()
        return shown.json["bytes"] - shown.json.get("compressed_bytes", shown.json["bytes"])


async def check_reads(server, path, content, *borders):
    """Read an object from a cluster or an edge: around the borders, and then whole."""
    spans = [(at - reach, at + reach) for at in (FRAME_BYTES, *borders) for reach in (3, FRAME_BYTES - 5)]
    for start, stop in (*spans, (0, 1), (len(content) - 1, len(content))):
        answer = await server.get(path, range=f"bytes={max(0, start)}-{stop - 1}")
        assert (answer.status, answer.body == content[max(0, start) : stop]) == (206, True), (start, stop)
    answer = await server.get(path)
    assert (answer.status, answer.body == content) == (200, True)
