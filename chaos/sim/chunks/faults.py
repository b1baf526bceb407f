"""Injects faults into processes, connections, disks and metadata at random times. Each seed uses a random subset of the
fault kinds."""

from collections.abc import Callable

import trio

from chaos.sim.chunks.cluster import Cluster
from chaos.sim.chunks.contents import ARCHIVE_POOL, POOL
from chaos.sim.chunks.daemon import Daemon, Disk
from chaos.sim.chunks.world import TIMINGS, Process

INTERVAL_S = 1.0
"""Mean time between two faults."""

SCRUB_S = 60.0
"""The time after the last fault within which each daemon scrubs its replicas. Until that scrub, corrupt replicas remain
undetected, so the steward may encounter them."""


class ChunkFaultInjector:
    """Injects random faults while `World.is_faulty` is set. Afterwards, `undo_faults` undoes the faults."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._zone_returns = 0.0
        kinds: list[Callable[[], object]] = [
            self._restart_daemons,
            self._stop_daemon,
            self._cut_off_zone,
            self._pause_daemon,
            self._disconnect,
            self._fail_disk,
            self._fill_disk,
            self._corrupt_replicas,
            self._lose_replicas,
            self._scrub,
            self._stop_metadata,
            self._kill_api,
            self._kill_steward,
            self._pause_process,
        ]
        self._kinds = cluster.world.random.sample(kinds, cluster.world.random.randint(3, len(kinds)))

    async def inject(self) -> None:
        """Inject random faults for as long as `World.is_faulty` is set."""
        world = self._world
        while world.is_faulty:
            await trio.sleep(2 * INTERVAL_S * world.random.random())
            fault = world.random.choice(self._kinds)
            name = fault.__name__.strip("_").replace("_", " ")
            world.counts[f"fault: {name}"] += 1
            world.trace("", "fault: {}", name)
            fault()

    def undo_faults(self) -> None:
        """Undo all faults, except for the damage to replicas, which the product must repair."""
        for daemon in self._cluster.daemons.values():
            daemon.disk.capacity = float("inf")
            if (daemon.failed or not daemon.running) and not daemon.disk.lost:
                daemon.start()
            self._world.deliver_message_later(self._random_end_time(SCRUB_S), daemon.scrub)

    # ---- daemons and disks

    def _random_daemon(self) -> Daemon:
        return self._world.random.choice([*self._cluster.daemons.values()])

    def _restart_daemons(self) -> None:
        """Restart several daemons at the same time, as an upgrade does."""
        for daemon in self._cluster.daemons.values():
            if daemon.running and self._world.chance(0.6):
                daemon.start()

    def _stop_daemon(self) -> None:
        """Stop a daemon for a while, sometimes long enough for its replicas to be recreated on other disks."""
        daemon, running = self._random_daemon(), [daemon for daemon in self._cluster.daemons.values() if daemon.running]
        if not daemon.running or len(running) <= 3:
            return
        daemon.stop()

        def start() -> None:
            if not daemon.running and not daemon.disk.lost:
                daemon.start()

        self._world.deliver_message_later(self._random_end_time(2 * TIMINGS.absent_after_s), start)

    def _pause_daemon(self) -> None:
        self._random_daemon().paused_until = self._random_end_time(8)

    def _disconnect(self) -> None:
        process = self._world.random.choice([*self._cluster.apis, *self._cluster.stewards])
        process.disconnect(self._random_daemon().name, self._random_end_time(8))

    def _cut_off_zone(self) -> None:
        """Disconnect all daemons of one zone, sometimes long enough for their replicas to be recreated on other disks.

        Only one zone is disconnected at a time.
        """
        if self._zone_returns > trio.current_time():
            return
        disks = self._cluster.checker.registered.values()
        zone, until = self._world.random.choice([*disks]).zone, self._random_end_time(1.5 * TIMINGS.absent_after_s)
        self._zone_returns = until
        for process in (*self._cluster.apis, *self._cluster.stewards):
            for name in [disk.node for disk in disks if disk.zone == zone]:
                process.disconnect(name, until)

    def _fail_disk(self) -> None:
        """Make a random disk reject writes until its daemon is restarted."""
        daemon = self._random_daemon()
        daemon.failed = True
        self._world.deliver_message_later(self._random_end_time(15), daemon.restart_if_disk_failed)

    def _fill_disk(self) -> None:
        disk = self._random_daemon().disk
        disk.capacity = len(disk.replicas) + self._world.random.randint(0, 10)

        def empty() -> None:
            disk.capacity = float("inf")

        self._world.deliver_message_later(self._random_end_time(20), empty)

    def _corrupt_replicas(self) -> None:
        """Corrupt some chunks on all disks but one."""
        for disk, chunk_id in self._pick_replicas():
            self._world.counts["corrupt replicas"] += self._cluster.damage.corrupt_replica(disk, chunk_id)

    def _lose_replicas(self) -> None:
        """Silently delete the replicas of some chunks from all disks but one."""
        for disk, chunk_id in self._pick_replicas():
            self._world.counts["lost replicas"] += self._cluster.damage.lose_replica(disk, chunk_id)

    def _pick_replicas(self) -> list[tuple[Disk, bytes]]:
        """Pick a few random chunks, and return all their replicas, or three fragments of each with erasure coding."""
        chosen = self._world.random.sample(POOL, 10) + self._world.random.sample(ARCHIVE_POOL, 20)
        if (stripes := self._world.stripes) is not None:
            chosen = [name for chunk_id in chosen for name in self._world.random.sample(stripes.ids[chunk_id], 3)]
        disks = [daemon.disk for daemon in self._cluster.daemons.values()]
        return [(disk, chunk_id) for chunk_id in chosen for disk in disks if chunk_id in disk.replicas]

    def _scrub(self) -> None:
        self._random_daemon().scrub()

    # ---- metadata, APIs and stewards

    def _stop_metadata(self) -> None:
        self._cluster.state.available_from = self._random_end_time(3)

    def _kill_api(self) -> None:
        self._world.random.choice(self._cluster.apis).kill()

    def _kill_steward(self) -> None:
        self._world.random.choice(self._cluster.stewards).kill()

    def _pause_process(self) -> None:
        """Pause an API process or a steward. A steward may lose its lease, and then continue with stale data."""
        process: Process = self._world.random.choice([*self._cluster.apis, *self._cluster.stewards])
        process.paused_until = self._random_end_time(15)

    def _random_end_time(self, longest_s: float) -> float:
        return trio.current_time() + longest_s * self._world.random.random()
