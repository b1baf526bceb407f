"""The faults of one simulated run (a seed). Each kind repeats in its own thread, so faults of different kinds overlap.

Any number of hosts may be down, but only one drive or host, called the **weak** one, loses synced data. The cluster
must survive the loss of one failure zone, so no fault excuses the loss of an acknowledged write.
"""

import math
import mmap
import posix
import signal
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from itertools import permutations
from math import inf
from pathlib import Path
from random import Random

from api.operator.extras import sizing
from api.steward.lease import REST_AFTER_S, StewardLease
from chaos.sim.campaign import FAULT_PREFIX
from chaos.sim.machine.drives import Drive, Inode
from chaos.sim.machine.network import NETWORK
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD, Process, replace_attributes
from chaos.sim.simulate_whole import HARD_DRIVES, REST, UNEQUAL_DRIVES, WRONG_REMOVAL
from chaos.sim.whole.cluster import Cluster, Server
from chaos.sim.whole.copies import run_forked_cluster
from chaos.sim.whole.drive_changes import Owner
from chaos.sim.whole.kept_objects import DurableObjectsClient
from chaos.sim.whole.lost_writes import lose_writes_of_next_commit
from chaos.sim.whole.transcript import process_label
from chaos.sim.whole.votes import VoteChecker
from chunkd.store.contents import Replica, list_replicas
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from cluster.limits import KIB, MIB
from metaraft.recovery.salvage.pages import PageParser
from metaraft.rows.cold_pages import PageFaultTracker
from metaraft.rows.tree import BRANCH, PAGE_HEADER
from metaraft.server import compaction
from metaraft.storage import quarantine
from metaraft.storage.stamp import database_file_path


class Faults:
    """Injects the faults of one seed. Each method that is named after a kind of fault injects it once, and returns when
    the fault is over."""

    def __init__(
        self, cluster: Cluster, kinds: Sequence[str], kept: DurableObjectsClient, *, checks_votes: bool = True
    ) -> None:
        self._cluster, self._servers = cluster, cluster.servers
        self._rng = rng = Random(f"{cluster.seed} faults")
        self._weak = rng.choice(self._servers)
        # The first drive must stay on the command line, because commands find the server by it.
        candidates = self._weak.drives[WRONG_REMOVAL in kinds :]
        self._weak_drives = self._weak.drives if len(self._servers) > 1 else [rng.choice(candidates)]
        repeated = (kind for kind in kinds if kind not in ("cut-first-start", REST, UNEQUAL_DRIVES, HARD_DRIVES))
        self._kinds = [getattr(self, kind.replace("-", "_")) for kind in repeated]
        self.owner = Owner(cluster, lambda: self.restart(self._servers[0]))
        self._kept, self._votes = kept, VoteChecker(cluster.transcript)
        if checks_votes:
            self._votes.watch()
        self._copies: dict[str, dict[Drive, Path]] = {}  # saved drive contents, by the kind of fault that uses them
        self._has_fork = False

    def prepare_drive_copies(self) -> bool:
        """Make the drive copies that faults need, before any client writes. Return whether this has restarted the
        cluster."""
        if self.older_copy in self._kinds:
            self._copies["older copy"] = {drive: drive.copy_contents() for drive in self._weak_drives}
            # A member can detect that its drive was rolled back to an older copy only if another member has recorded
            # the progress that it made after that copy.
            for number in range(2):
                self._servers[0].run_command("bucket", "add", f"later-{number}", "--dir", self._cluster.directory)
                WORLD.sleep(4)
        if self.forked_copy in self._kinds:
            self._copies["forked copy"] = run_forked_cluster(self._cluster, self._weak_drives, self._rng)
            self._votes.forget_votes()
        return self.forked_copy in self._kinds

    def follow_recovery_instructions(self, reasons: str) -> None:
        """Do what the status or a log tells the operator to do, after a fault has destroyed or replaced the data on
        some drives."""
        server, drive = self._weak, self._weak_drives[0]
        is_named = "has run on its own" in reasons
        self._has_fork &= not is_named
        if is_named and len(self._servers) == 1:
            self._power_cycle("fork moved away", [server], [drive])
        elif len(self._servers) > 1 and server.is_damaged:
            for member in filter(_is_member_folder_in_use, server.folder.glob("meta-*/")):
                if is_named or quarantine.is_quarantined(member / "store"):
                    words = ["member", "replace", member.name, "--yes"]
                # The other members have restarted since a fault replaced this member's drive with the drive from a
                # diverged copy of the cluster.
                elif self._has_fork and f"process restart {member.name}" in reasons:
                    words = ["process", "restart", member.name]
                else:
                    continue
                code, output = server.run_command(*words, "--dir", server.folder)
                self._cluster.transcript.record(
                    f"`trilith {' '.join(words)}` exits with code {code}: {output.decode()[-300:]}"
                )

    @property
    def unreported_fork(self) -> str:
        """A description of the problem if a fault has replaced a drive's contents with those from a diverged copy of
        the cluster (a fork), and the cluster status has not reported this yet; otherwise empty."""
        return "the status does not report the forked copy of the cluster" * self._has_fork

    def inject(self, seconds: float) -> None:
        """Keep starting new faults for `seconds`, and then wait until all faults are over."""
        threads = [
            threading.Thread(target=self._inject_repeatedly, args=(kind, WORLD.now + seconds)) for kind in self._kinds
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        while self.growth in self._kinds and self._spare_drives():
            self.growth()

    def _inject_repeatedly(self, inject: Callable[[], None], until: float) -> None:
        while WORLD.now + (pause_s := self._rng.uniform(0, 2 + len(self._kinds) / 2)) < until:
            WORLD.sleep(pause_s)
            inject()

    def _record_fault(self, kind: str, what: object) -> None:
        self._cluster.count(FAULT_PREFIX + kind)
        self._cluster.transcript.record(f"{FAULT_PREFIX}{kind}: {what}")

    def _random_duration_s(self) -> float:
        """Return a random fault duration: shorter than an election timeout, shorter than a commit's deadline, or longer
        than the steward's lease."""
        return round(self._rng.uniform(0, self._rng.choice((0.5, 0.5, 3, 3, 3, 14))), 3)

    def _pick_busy_server(self) -> Server:
        """Return a random server, usually after waiting until one of its drives is in the middle of an operation."""
        server = self._rng.choice(self._servers)
        _wait_for_drive_activity(self._rng.choice(server.drives), self._rng.choice((0, 1, 3)))
        return server

    def _pick_drives(self, server: Server) -> list[Drive]:
        return server.drives if self._rng.random() < 0.2 else [self._rng.choice(server.drives)]

    # ---- processes

    def kill(self) -> None:
        if processes := self._pick_busy_server().processes():
            self._record_fault("kill", _describe_process(victim := self._rng.choice(processes)))
            WORLD.terminate(victim)

    def pause(self) -> None:
        if processes := self._pick_busy_server().processes():
            self._pause_processes(
                processes if self._rng.random() < 0.2 else [self._rng.choice(processes)], self._random_duration_s()
            )

    def absent_disk(self) -> None:
        """Pause a chunk daemon for so long that the steward may recreate its replicas on other disks."""
        if daemons := [one for one in self._pick_busy_server().processes() if process_label(one).startswith("chunk-")]:
            self._pause_processes([self._rng.choice(daemons)], 20)

    def _pause_processes(self, victims: Sequence[Process], seconds: float) -> None:
        self._record_fault("pause", f"{', '.join(map(_describe_process, victims))} for {seconds} s")
        for victim in victims:
            WORLD.send_signal(victim, signal.SIGSTOP)
        WORLD.sleep(seconds)
        for victim in victims:
            WORLD.send_signal(victim, signal.SIGCONT)

    def restart(self, server: Server | None = None) -> None:
        """Shut a server down cleanly. It is then restarted automatically."""
        server = server or self._pick_busy_server()
        for supervisor in (one for one in server.processes() if process_label(one) in ("server", "up")):
            self._record_fault("restart", server.host.name)
            WORLD.send_signal(supervisor, signal.SIGTERM)
            WORLD.join(supervisor)

    def busy(self) -> None:
        """Make the event loops appear to use entire CPU cores for a while, so that an extra API process is started and
        stopped."""
        began, used_s, seconds = WORLD.now, time.thread_time(), self._rng.uniform(2, 12)
        self._record_fault("busy", f"for {seconds:.1f} s")
        replace_attributes(sizing, ROUNDS_BEFORE_RETIRING=2)
        replace_attributes(time, thread_time=lambda: used_s + min(seconds, WORLD.now - began))
        WORLD.sleep(seconds + self._rng.uniform(0, 6))

    def late_deletion(self) -> None:
        """Delay the threads that delete chunks, while a client stores some of those chunks again."""
        delete = Store.delete

        def delayed_delete(store: Store, names: Sequence[ChunkName], horizon: int) -> list[bool]:
            if names:
                self._record_fault("late deletion", f"{len(names)} chunks")
                self._kept.reuse_content_of_deleted_objects([chunk_id for _, chunk_id in names])
                WORLD.sleep(self._rng.uniform(0, 2))
            return delete(store, names, horizon)

        replace_attributes(Store, delete=delayed_delete)
        WORLD.sleep(5)
        replace_attributes(Store, delete=delete)

    def cold_pages(self) -> None:
        """Make all metadata databases appear to be out of the page cache, and delay the threads that access them."""
        measured = PageFaultTracker.call_and_record_faults

        def delayed_measured(pages: PageFaultTracker, work: Callable[..., object], *arguments: object) -> object:
            WORLD.sleep(self._rng.uniform(0, 2 if self._rng.random() < 0.01 else 0.02))
            return measured(pages, work, *arguments)

        self._record_fault("cold pages", "for 5 s")
        replace_attributes(PageFaultTracker, faults_until=math.inf, call_and_record_faults=delayed_measured)
        WORLD.sleep(5)
        replace_attributes(PageFaultTracker, faults_until=-math.inf, call_and_record_faults=measured)

    # ---- hosts

    def power_cut(self) -> None:
        self._power_cycle("power cut", [self._pick_busy_server()])

    def cut_first_start(self) -> None:
        """Cut the power while the cluster is being created, or while hosts are joining. The caller injects this fault
        once, at startup."""
        WORLD.sleep(self._rng.uniform(0, 6) * (len(self._servers) > 1))
        server = self._rng.choice(self._servers)
        for _ in range(self._rng.randint(1, 15)):
            _wait_for_drive_activity(server.drives[0], 0.5)
        self._power_cycle("power cut at the first start", [server])

    def cut_after_removal(self) -> None:
        """Cut the power soon after a pack or a journal segment is removed."""
        drive, removed = self._rng.choice((server := self._rng.choice(self._servers)).drives), threading.Event()
        suffixes = self._rng.choice((".pack", (".pack", ".segment")))
        drive.on_removal = lambda path: removed.set() if path.endswith(suffixes) else None
        if removed.wait(12):
            WORLD.sleep(self._rng.uniform(0, 3 * drive.sync_s))
            self._power_cycle("power cut after a removal", [server])

    def cut_in_compaction(self) -> None:
        """Make the members compact their databases, and usually cut the power while one of them switches to its
        compacted copy."""
        server, began, original = self._rng.choice(self._servers), threading.Event(), {**vars(compaction.Compaction)}

        def switch_to(*arguments: object) -> None:
            if WORLD.process.host is server.host:
                began.set()
            original["_switch_to_compacted_copy"](*arguments)

        replace_attributes(compaction, COMPACTION_DELAY_S=1.0)
        replace_attributes(compaction.Compaction, _is_due=lambda _: True, _switch_to_compacted_copy=switch_to)
        has_begun = began.wait(12)
        replace_attributes(
            compaction.Compaction,
            _is_due=original["_is_due"],
            _switch_to_compacted_copy=original["_switch_to_compacted_copy"],
        )
        if has_begun and self._rng.random() < 0.7:
            WORLD.sleep(self._rng.uniform(0, 8 * server.drives[0].sync_s))
            self._power_cycle("power cut in a compaction", [server])

    def cut_after_vote(self) -> None:
        """Cause an election, and cut the power of the first member that sends a vote."""
        members = [
            one for server in self._servers for one in server.processes() if process_label(one).startswith("meta-")
        ]
        for victim in self._rng.sample(members, min(2, len(members))):
            self._record_fault("kill", _describe_process(victim))
            WORLD.terminate(victim)
        host = self._votes.wait_for_next_voter(5)
        self._power_cycle("power cut after a vote", [server for server in self._servers if server.host is host])

    def blackout(self) -> None:
        self._pick_busy_server()
        self._power_cycle("power cut of all hosts", self._servers)

    def _power_cycle(
        self, kind: str, servers: Sequence[Server], replaced: Sequence[Drive] = (), copies: Mapping[Drive, Path] = {}
    ) -> None:
        """Cut the power of the servers, and boot them again after a while.

        The `replaced` drives come back with their contents from `copies`, or empty if there are no copies.
        """
        if servers := [server for server in servers if server.host.is_on]:
            self._record_fault(kind, _drive_names(replaced) or ", ".join(server.host.name for server in servers))
        for server in servers:
            server.cut_power()
        for drive in replaced:
            self._cluster.erase(drive, copies.get(drive))
        for server in self._rng.sample(servers, len(servers)):
            WORLD.sleep(self._random_duration_s() if len(servers) < len(self._servers) else self._rng.random())
            boot(server.host)

    def empty_host_while_idle(self) -> None:
        """Wait until all stewards are idle with long leases, and then empty the drives of the one host that is allowed
        to lose data.

        The other stewards must take over long before the lost steward's lease expires.
        """
        rest_ms, resting, until = (
            StewardLease._idle_lease_extension_ms,
            set[StewardLease](),
            WORLD.now + 5 * REST_AFTER_S,
        )

        def recording_rest_ms(lease: StewardLease) -> int | None:
            (resting.add if (found := rest_ms(lease)) else resting.discard)(lease)
            return found

        replace_attributes(StewardLease, _idle_lease_extension_ms=recording_rest_ms)
        for server in self._servers:
            server.restore_default_timings()
            self.restart(server)
        while len(resting) < len(self._servers) and WORLD.now < until:
            WORLD.sleep(1)
        if len(resting) == len(self._servers):
            WORLD.sleep(self._random_duration_s())
            self._record_fault("loss at rest", self._weak.host.name)
            # Resets the flag that marks a host as damaged, because the cluster has repaired the damage from the earlier
            # faults.
            self._weak.is_damaged = False
            self.emptied()

    def growth(self) -> None:
        """Give the server additional drives, and restart it. Often cut the power while it is adding them."""
        server = self._servers[0]
        if spare := self._spare_drives():
            self._record_fault("growth", _drive_names(new := spare[: self._rng.choice((1, 1, 2, 3))]))
            server.command = [*server.command[:-1], *(drive.folder for drive in new), server.command[-1]]
            self.restart(server)
            if self._rng.random() < 0.7:
                for _ in range(self._rng.randint(1, 40)):
                    _wait_for_drive_activity(self._rng.choice(new), 0.5)
                self._power_cycle("power cut in a growth", [server])
            self.owner.maybe_cancel_growth()

    def removal(self) -> None:
        self.owner.remove_and_maybe_cancel()

    def wrong_removal(self) -> None:
        """Lose the one drive that is allowed to lose data, at most once, and try to remove another drive instead."""
        if self._weak.host.is_on and not self._weak.is_damaged:
            self._weak.is_damaged = True
            self._votes.forget_votes()
            self.owner.remove_wrong_drive(self._weak_drives[0])

    def _spare_drives(self) -> list[Drive]:
        return [drive for drive in self._servers[0].drives if drive.folder not in self._servers[0].command]

    def wrong_clock(self) -> None:
        """Set a random host's clock wrong for a while. The error stays below the 15 minutes that S3 allows for a
        signature."""
        host, seconds = self._rng.choice(self._servers).host, self._random_duration_s()
        host.offset_s = round(self._rng.uniform(-1, 1) * self._rng.choice((2, 60, 800)), 3)
        self._record_fault("wrong clock", f"{host.name} is off by {host.offset_s} s for {seconds} s")
        WORLD.sleep(seconds)
        host.offset_s = 0.0

    # ---- drives

    def failed_sync(self) -> None:
        """Make some syncs of a random drive fail. Then restart the server or its host, as an operator would, because a
        node may stay down after a failed sync."""
        drive = self._rng.choice((server := self._pick_busy_server()).drives)
        self._record_fault("failed sync", drive.folder)
        drive.failing_syncs = self._rng.choice((1, 1, 3))
        WORLD.sleep(1 + self._random_duration_s())
        drive.failing_syncs = 0
        if self._rng.random() < 0.5:
            self.restart(server)
        else:
            self._power_cycle("power cut", [server])

    def full_drive(self) -> None:
        drives, seconds = self._pick_drives(self._pick_busy_server()), self._random_duration_s()
        left = self._rng.choice((0, 0, 50 * KIB, 100 * MIB))
        self._record_fault("full drive", f"{_drive_names(drives)} with {left} bytes free for {seconds} s")
        for drive in drives:
            drive.free_bytes = left
        WORLD.sleep(seconds)
        for drive in drives:
            drive.free_bytes = drive.total_bytes // 2

    def frozen_drive(self) -> None:
        drives, seconds = self._pick_drives(self._pick_busy_server()), self._random_duration_s()
        self._record_fault("frozen drive", f"{_drive_names(drives)} for {seconds} s")
        for drive in drives:
            drive.frozen_until = WORLD.now + seconds
        WORLD.sleep(seconds)

    def _pick_replicas(self, drive: Drive) -> list[Replica]:
        disks = (disk for disk in self._cluster.disks() if disk.is_relative_to(drive.folder))
        live = [one for disk in disks for one in list_replicas(disk) if one.state == "live" and one.length]
        return self._rng.sample(live, min(len(live), 5))

    def failed_reads(self) -> None:
        drive, seconds = self._rng.choice(self._weak_drives), self._random_duration_s()
        inodes = [drive.inode(str(replica.path)) for replica in self._pick_replicas(drive)]
        self._record_fault("failed reads", f"{len(inodes)} replicas on {drive.folder} for {seconds} s")
        for inode in inodes:
            inode.is_unreadable = True
        WORLD.sleep(seconds)
        for inode in inodes:
            inode.is_unreadable = False

    def flipped_bits(self) -> None:
        for replica in self._pick_replicas(drive := self._rng.choice(self._weak_drives)):
            at, fd = (
                self._rng.randrange(replica.start, replica.offset + replica.length),
                drive.inode(str(replica.path)).fd,
            )
            self._record_fault("flipped bit", f"{replica.path} at offset {at}")
            posix.pwrite(fd, bytes(byte ^ 1 << at % 8 for byte in posix.pread(fd, 1, at)), at)
            self._kept.corrupted_replicas.append(replica)

    def emptied(self) -> None:
        self._replace_expendable_drives("emptied")

    def older_copy(self) -> None:
        """Replace the weak drive or host with an earlier state of itself."""
        self._replace_expendable_drives("older copy")

    def forked_copy(self) -> None:
        """Replace the weak drive or host with a copy that has run separately."""
        self._replace_expendable_drives("forked copy")

    def _replace_expendable_drives(self, kind: str) -> None:
        """During a power cut, replace the contents of the one drive or host that is allowed to lose data, at most once.
        The other hosts may restart at the same time."""
        if self._weak.host.is_on and not self._weak.is_damaged:
            self._weak.is_damaged, self._has_fork = True, kind == "forked copy"
            self._votes.forget_votes()
            servers = self._rng.choice(([self._weak], self._servers))
            self._power_cycle(kind, servers, self._weak_drives, self._copies.get(kind, {}))

    def damaged_page(self) -> None:
        """Corrupt the database of the member on the drive that is allowed to lose data, at most once, by lowering the
        node count of some LMDB pages."""
        if (inode := self._database_to_damage()) is None:
            return
        self._weak.is_damaged, fd = True, inode.fd
        pages = PageParser(lambda at, size: posix.pread(fd, size, at))
        numbers = [max(pages.meta_pages(), key=lambda meta: meta.transaction).root]
        for page in map(pages.parse_page, numbers):
            numbers += [node.size for node in page.nodes if page.kind == BRANCH]
        counts = {number: count for number in numbers if (count := len(pages.parse_page(number).nodes)) > 3}
        for number in self._rng.sample([*counts], min(len(counts), self._rng.choice((1, 3, 20)))):
            self._record_fault("damaged page", f"page {number} on {inode.drive.folder}")
            left = self._rng.randrange(3, counts[number])
            posix.pwrite(fd, (2 * left).to_bytes(2, "little"), number * mmap.PAGESIZE + PAGE_HEADER.size - 4)

    def lost_write(self) -> None:
        """Lose some writes of one commit to the database on the drive that is allowed to lose data, at most once.

        The old pages appear while the member runs, after a power cut, or after a clean stop.
        """
        if (inode := self._database_to_damage()) is None:
            return
        writes, moment = lose_writes_of_next_commit(inode, self._rng, 3), self._rng.random()
        if moment < 0.15:
            self.restart(self._weak)
        else:
            WORLD.sleep(self._rng.choice((0, 0, 0.02, 0.2)))
        for write in () if self._weak.is_damaged else writes:
            if write.reveal():
                self._weak.is_damaged = True
                self._record_fault("lost write", f"{write} on {inode.drive.folder}")
        if moment > 0.75:
            self._power_cycle("power cut", [self._weak])

    def _database_to_damage(self) -> Inode | None:
        drive = self._weak_drives[0]
        files = [
            file
            for one in drive.folder.glob("meta-*/")
            if _is_member_folder_in_use(one) and (file := database_file_path(one)).exists()
        ]
        return None if not files or self._weak.is_damaged or len(self._kept.bodies) < 5 else drive.inode(str(files[0]))

    # ---- cluster keys

    def rotated_key(self) -> None:
        """Rotate the cluster key, and sometimes remove the old key. Either command may fail or be killed."""
        server = self._rng.choice(self._servers)
        for words in (("rotate",), ("remove", "--end-sessions"))[: self._rng.choice((1, 2))]:
            if server.host.is_on and not server.run_command("cluster-key", *words, "--dir", server.folder)[0]:
                self._record_fault("rotated key", f"{words[0]} on {server.host.name}")

    # ---- links

    def cut_links(self) -> None:
        self._delay_links("cut links", inf)

    def slow_links(self) -> None:
        self._delay_links("slow links", self._rng.choice((0.02, 0.2, 1.0)))

    def _delay_links(self, kind: str, delay_s: float) -> None:
        """Delay or cut either all links of one host, or some random one-way links, for a while. Clients still reach
        every host."""
        links, seconds = [*permutations((server.host for server in self._servers), 2)], self._random_duration_s()
        host = self._pick_busy_server().host
        some = self._rng.sample(links, self._rng.randint(1, 3))
        links = some if self._rng.random() < 0.4 else [link for link in links if host in link]
        self._record_fault(kind, f"{', '.join(f'{one.name} to {other.name}' for one, other in links)} for {seconds} s")
        NETWORK.delays_s |= dict.fromkeys(links, delay_s)
        WORLD.sleep(seconds)
        NETWORK.delays_s = {
            link: other for link, other in NETWORK.delays_s.items() if other != delay_s or link not in links
        }


def _wait_for_drive_activity(drive: Drive, timeout_s: float) -> None:
    drive.watchers.append(WORLD.thread)
    WORLD.wait(WORLD.now + timeout_s)
    drive.watchers.remove(WORLD.thread)


def _is_member_folder_in_use(member: Path) -> bool:
    """Return whether a member's folder is in use. The folder of a replaced member has a suffix added to its name."""
    return not member.suffix


def _describe_process(process: Process) -> str:
    return f"{process_label(process)} on {process.host.name}"


def _drive_names(drives: Sequence[Drive]) -> str:
    return ", ".join(str(drive.folder) for drive in drives)
