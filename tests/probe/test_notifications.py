"""No event is lost while the API process, the steward and the leader are killed, and the target is down for a while."""

import pytest
import trio

from chaos.combined.notified_objects import NotificationWorkload
from chaos.harness.local_cluster import LocalCluster
from tests.long_timeouts import init_cluster
from tests.polling import TIMEOUT_S, until

pytestmark = pytest.mark.probe

WRITERS = 32


@pytest.mark.parametrize(
    ("changes", "rounds"),
    [pytest.param(1_000, 1, marks=pytest.mark.guarantee), pytest.param(50_000, 3, marks=pytest.mark.soak)],
)
async def test_each_change_arrives_and_each_key_in_order(folder, changes, rounds):
    cluster = LocalCluster(init_cluster(folder))
    faults = ["steward-1", "target down", "api-1", "leader", "target up"] * rounds
    async with cluster.running(), trio.open_nursery() as nursery:
        objects = NotificationWorkload(cluster.access(), seed=changes, rejected_share=0.002)
        await objects.set_up_bucket_and_webhook(nursery, cluster.access(operator=True))

        async def written(share):
            await until(lambda: objects.acknowledged >= share * changes, timeout_s=3 * TIMEOUT_S)

        async with trio.open_nursery() as writers:
            for writer in range(WRITERS):
                writers.start_soon(objects.write, writer, 0.0 if changes > 1_000 else 0.1)
            for number, fault in enumerate(faults, 1):
                await written(number / (len(faults) + 1))
                if fault.startswith("target"):
                    objects.webhook.is_down = fault == "target down"
                    continue
                name = await trio.to_thread.run_sync(cluster.wait_for_leader) if fault == "leader" else fault
                if name == "steward-1":  # only a steward that is delivering can lose something
                    before = objects.received_event_count
                    await until(lambda before=before: objects.received_event_count > before)
                await until(lambda name=name: cluster.send_signal(name))
            await written(1)
            writers.cancel_scope.cancel()
        violations = []
        await objects.check(3 * TIMEOUT_S, violations.append)
        assert violations == [], cluster.log_tails()
        assert objects.received_event_count >= objects.acknowledged >= changes
        nursery.cancel_scope.cancel()
