"""The workload of a crash recording: starts one member and sends it operations.

Run it as `python -P -m chaos.crash.workload CLUSTER_TOML OPERATIONS MARKS MODULE`, where MODULE runs the member. A few
clients send the operations concurrently. After each acknowledgement, a client writes the operation's number to the file
MARKS, and strace records that write. At the end, the member is killed.
"""

import contextlib
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import trio

from cluster.config import Config, load
from cluster.errors import Refused
from cluster.identity import NodeIdentity
from cluster.limits import Limits
from cluster.local.supervisor import role_command
from cluster.log import log_only_errors
from cluster.process import make_parent_death_hook
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.buckets import CreateBucket, SetBucketSetting
from metaraft.protocol.commands.objects import DeleteObject, PutObject
from metaraft.protocol.model import Inline, Replicated

CLIENTS = 3
DEADLINE_S = 60.0


def idempotency_key_for_operation(operation: int) -> bytes:
    """Return the idempotency key for an operation number. The key identifies the operation in the log."""
    return operation.to_bytes(16, "big")


def operation_number_from_key(key: bytes) -> int:
    """Return the operation number that an idempotency key encodes."""
    return int.from_bytes(key, "big")


def make_command(operation: int, bucket_id: int) -> AnyCommand:
    """Return the metadata command for an operation number.

    Most commands are PUTs of various sizes to a few keys. The others are deletes and bucket settings.
    """
    rng = random.Random(operation)
    key = f"k{rng.randrange(24)}"
    match rng.randrange(8):
        case 0:
            return DeleteObject("b", key)
        case 1:
            return SetBucketSetting("b", "s", rng.randbytes(rng.choice([10, 3000])))
        case _:
            data = rng.randbytes(rng.choice([0, 40, 700, 4000]))
            return PutObject("b", bucket_id, key, len(data), "0" * 32, "", Inline(data))


async def run(config: Config, operations: int, marks: int) -> None:
    """Send all operations, starting with the creation of the bucket.

    After three quarters of the operations, waits until the member has truncated its log.
    """
    client = MetaClient(config, NodeIdentity(config.cluster_id, "api-1"))
    pause_after = operations * 3 // 4

    async def write(bucket_id: int, remaining: Iterator[int]) -> None:
        for operation in remaining:
            # A refused metadata command gets a Raft log entry like a successful one, so it counts as acknowledged.
            with contextlib.suppress(Refused):
                await client.commit(
                    make_command(operation, bucket_id),
                    key=idempotency_key_for_operation(operation),
                    deadline=request_deadline(),
                )
            os.write(marks, b"%d\n" % operation)

    async with trio.open_nursery() as nursery:
        await nursery.start(client.run)
        created = await client.commit(
            CreateBucket("b", "o", Replicated(3)), key=idempotency_key_for_operation(1), deadline=request_deadline()
        )
        os.write(marks, b"1\n")
        for part in (range(2, pause_after + 1), range(pause_after + 1, operations + 1)):
            await wait_for_log_truncation(client, config.limits)
            remaining = iter(part)
            async with trio.open_nursery() as writers:
                for _ in range(CLIENTS):
                    writers.start_soon(write, created.bucket.bucket_id, remaining)
        nursery.cancel_scope.cancel()


async def wait_for_log_truncation(client: MetaClient, limits: Limits) -> None:
    """Wait until the member has truncated its log to at most two segments. Raises trio.TooSlowError on timeout."""
    with trio.fail_after(DEADLINE_S):
        while True:
            [member] = await client.status()
            if member.role != "unreachable" and member.log_bytes <= 2 * limits.journal_segment_bytes:
                return
            await trio.sleep(0.05)


def request_deadline() -> float:
    """Return the deadline for a request that is sent now."""
    return trio.current_time() + DEADLINE_S


def main() -> None:
    """Start the member, run the workload with the command line's arguments, and kill the member."""
    config_file, operations, marks, module = sys.argv[1:]
    descriptor = os.open(marks, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    config = load(Path(config_file))
    log_only_errors()
    command = role_command(module, Path(config_file), config.member[0].name)
    # preexec_fn only calls prctl, and the command is trusted.
    with subprocess.Popen(command, stderr=subprocess.DEVNULL, preexec_fn=make_parent_death_hook()) as member:  # noqa: PLW1509, S603
        try:
            trio.run(run, config, int(operations), descriptor)
        finally:
            member.kill()


if __name__ == "__main__":
    main()
