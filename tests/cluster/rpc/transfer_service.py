"""A transfer service that can misbehave in several ways."""

import trio

from cluster.errors import Corrupt, Refused
from cluster.rpc.server import Request, Service, TransferStream

PUT, GET, PUT_AFTER_RESPONSE, REFUSE, ROT, HANG, SILENT, CRASH, ECHO = range(1, 10)


class Disk:
    """A transfer service that stores one value."""

    def __init__(self) -> None:
        self.stored = b""
        self.running = 0
        self.service = Service(
            "test",
            transfers={
                PUT: self.put,
                GET: self.get,
                PUT_AFTER_RESPONSE: self.put_after_response,
                REFUSE: self.refuse,
                ROT: self.rot,
                HANG: self.hang,
                SILENT: self.silent,
                CRASH: self.crash,
            },
        )

    async def put(self, request: Request, stream: TransferStream) -> None:
        self.running += 1
        try:
            buffer = bytearray(int(request.body))
            await stream.receive_raw_into(memoryview(buffer))
            self.stored = bytes(buffer)
            await stream.send_response(b"stored")
        finally:
            self.running -= 1

    async def put_after_response(self, request: Request, stream: TransferStream) -> None:
        await stream.send_response(b"go")
        await self.put(request, stream)

    async def get(self, request: Request, stream: TransferStream) -> None:
        await stream.send_response(str(len(self.stored)).encode())
        for start in range(0, len(self.stored), 100_000):
            await stream.send_raw(self.stored[start : start + 100_000])

    async def refuse(self, request: Request, stream: TransferStream) -> None:
        raise Refused("DiskFull", "no free space", limit={"disk_reserve_bytes": 5})

    async def rot(self, request: Request, stream: TransferStream) -> None:
        await stream.send_response(b"1000000")
        await stream.send_raw(bytes(500_000))
        raise Corrupt("ChunkCorrupt", "block 7 is bad")

    async def hang(self, request: Request, stream: TransferStream) -> None:
        self.running += 1
        try:
            await trio.sleep_forever()
        finally:
            self.running -= 1

    async def silent(self, request: Request, stream: TransferStream) -> None:
        await trio.lowlevel.checkpoint()

    async def crash(self, request: Request, stream: TransferStream) -> None:
        raise KeyError("a bug")
