"""A scenario in which two sites meet faults and disasters, and take turns as the primary.

Each round has faults at both sites, sometimes a disaster at one of them, a promotion, and the return of the replaced
site as the standby. Clients send their requests to both sites, and the history of all responses must be linearizable.

A forced promotion may lose writes, and allows two primaries. So it ends a history, and the next history begins as soon
as the old primary has stopped or has been fenced.
"""

import json
import math
import shutil
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from copy import copy
from itertools import product
from random import Random
from typing import Any, NoReturn

import trio

from api.operator.standby import backlog
from chaos.sim.campaign import FAULT_PREFIX
from chaos.sim.machine.network import NETWORK
from chaos.sim.machine.scheduler import WORLD, replace_attributes
from chaos.sim.simulate_whole import ONE_FOLDER, SeedPlan
from chaos.sim.whole.cluster import Cluster, Server
from chaos.sim.whole.disasters import MIRROR_CATCH_UP_S, save_cluster_key
from chaos.sim.whole.faults import Faults
from chaos.sim.whole.kept_objects import DurableObjectsClient
from chaos.sim.whole.site_clients import Site, SiteClients
from chaos.sim.whole.standby import PromotedStateChecker
from cluster.limits import MIB
from cluster.local.standby import REUSED_FOLDER, read_standby_record

ROUNDS = 2
TIMEOUT_S = 150.0

_CUT_S_MAX = 40.0
"""How long a replaced primary may run without contact after its start."""


class TwoSites:
    """Runs one seed. The first primary has the layout of the seed, and its standby is a server."""

    def __init__(self, cluster: Cluster, plan: SeedPlan, seconds: float) -> None:
        self._cluster, self._plan, self._seconds = cluster, plan, seconds / ROUNDS
        self._rng = rng = Random(f"{cluster.seed} sites")
        drives = 1 if plan.layout == ONE_FOLDER else rng.choice((1, 2, 3))
        self._primary, self._standby = (
            Site("first", [*cluster.servers]),
            Site("second", [cluster.new_server(9, drives)]),
        )
        self._clients = SiteClients(cluster, self._primary, self._standby)
        self._states = PromotedStateChecker(cluster.transcript)
        self._is_link_cut = False
        self._revoked = ""  # a user whose removal the primary has acknowledged in this round
        # Small batches make the standby pass through more of the primary's states.
        replace_attributes(backlog, BATCH_ENTRIES_MAX=rng.choice((3, 30, backlog.BATCH_ENTRIES_MAX)))

    async def run(self) -> None:
        self._cluster.transcript.record(str(self._plan))
        self._cluster.transcript.counts.update(["seeds with two sites", f"seeds with {self._plan.layout}"])
        self._cluster.start()
        await self._until("the first site does not start", self._has_formed)
        await self._clients.create_buckets()
        await self._add_standby()
        for number in range(ROUNDS):
            await self._run_round(f"leaver-{number}")
        await self._wait_until_current()
        self._clients.check_history()

    async def _has_formed(self) -> bool:
        members = (await self._primary.status()).get("members", ())
        return len({one["host"] for one in members}) == len(self._primary.servers) and await self._primary.serves()

    async def _run_round(self, user: str) -> None:
        await self._repeat(self._primary, "user", "add", user, done="already")
        async with self._clients.running(), self._faults(self._seconds):
            await trio.sleep(self._rng.uniform(0, self._seconds))
        await self._until("the primary does not serve after the faults", self._primary.serves)
        disasters = (self._restore_primary, self._recover_primary, self._roll_standby_back, self._lose_standby_drive)
        if self._rng.random() < 0.5:
            await self._rng.choice(disasters)()
        await self._until("the standby has no complete copy", self._is_promotable)
        promotions = (self._promote_as_planned, self._promote_after_loss, self._promote_in_partition, self._force_early)
        (promote,) = self._rng.choices(promotions, (4, 3, 2, 1))
        self._revoked = ""
        await promote(user)
        self._cluster.count(promote.__name__.strip("_").replace("_", " "))
        await self._fail_back()

    # ---- faults

    @asynccontextmanager
    async def _faults(self, seconds: float) -> AsyncIterator[None]:
        """Inject faults into both sites and their link during a block, and then wait until they are over."""
        both = copy(self._cluster)
        both.servers, both.seed = [*self._primary.servers, *self._standby.servers], self._rng.getrandbits(32)
        faults = Faults(both, self._plan.faults, DurableObjectsClient(both), checks_votes=False)
        links = threading.Thread(target=self._disturb_link, args=(WORLD.now + seconds,))
        links.start()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: trio.to_thread.run_sync(faults.inject, seconds))
            nursery.start_soon(lambda: trio.to_thread.run_sync(links.join))
            yield

    def _disturb_link(self, until: float) -> None:
        while WORLD.now < until:
            self._set_link_delay(self._rng.choice((0.001, 0.02, 0.02, 0.2, math.inf)))
            WORLD.sleep(min(until - WORLD.now, self._rng.uniform(0, 3)))
        self._set_link_delay(0.01)

    def _set_link_delay(self, delay_s: float) -> None:
        delay_s = math.inf if self._is_link_cut else delay_s
        self._cluster.transcript.record(f"the link between the sites has a delay of {delay_s} s")
        for one, other in product(self._primary.servers, self._standby.servers):
            NETWORK.delays_s |= dict.fromkeys(((one.host, other.host), (other.host, one.host)), delay_s)

    def _cut_link(self, *, is_cut: bool) -> None:
        self._is_link_cut = is_cut
        self._set_link_delay(0.01)

    def _record(self, event: str) -> None:
        self._cluster.count(FAULT_PREFIX + event)
        self._cluster.transcript.record(FAULT_PREFIX + event)

    async def _make_standby_lag(self, user: str) -> None:
        """Leave the standby behind the primary in one of several ways, and revoke a user meanwhile."""
        primary, standby = self._primary, self._standby
        async with self._clients.running():
            match self._rng.choice(("nothing", "full", "absent", "absent")):
                case "full":
                    self._record("full standby")
                    for drive in standby.server.drives:
                        drive.free_bytes = 100 * MIB
                    await trio.sleep(self._rng.uniform(3, 14))
                case "absent":
                    self._record("absent standby")
                    standby.cut_power()
                    primary.server.host.offset_s = self._rng.choice((0.0, 800.0, -800.0))
                    await self._repeat(primary, "standby", "set", standby.name, "--bandwidth=10KiB")
                    for _ in range(self._rng.choice((0, 1, 2, 2))):
                        self._record("rotated key")
                        await self._repeat(primary, "cluster-key", "rotate")
                        await self._clients.store_object()
                        await self._repeat(primary, "cluster-key", "remove", "--end-sessions")
                    await trio.sleep(1)
                    primary.server.host.offset_s = 0.0
                    standby.boot()
                    await trio.sleep(self._rng.uniform(2, 8))
            self._cut_link(is_cut=self._rng.random() < 0.5)
            await self._repeat(primary, "user", "remove", user, done="no user")
            self._revoked = user
            await trio.sleep(self._rng.uniform(0, 2))
        for drive in standby.server.drives:
            drive.free_bytes = drive.total_bytes // 2

    # ---- disasters

    async def _restore_primary(self) -> None:
        """Restore the primary from a backup of its last state onto empty drives."""
        self._record("restore of the primary")
        site, server = self._primary, self._primary.server
        saved = self._cluster.new_drive(server.host, f"usb-{WORLD.now:.0f}").folder / "saved"
        await self._repeat(site, "backup", "add", saved)
        key = save_cluster_key(server.folder)
        await site.stop()
        for drive in server.drives:
            drive.erase()
        folders = [drive.folder for drive in server.drives]
        await self._run(server, "backup", "restore", saved, "--server", *folders, key)
        await self._start_without_standby()

    async def _recover_primary(self) -> None:
        """Lose all members of a server, and recover it from its mirrors."""
        site, server = self._primary, self._primary.server
        if len(site.servers) > 1 or not any(any(one.folder.glob("*/mirrors/*")) for one in server.drives):
            return
        self._record("recovery of the primary")
        await trio.sleep(MIRROR_CATCH_UP_S)
        await site.stop()
        for folder in [one for drive in server.drives for one in drive.folder.glob("meta-*/")]:
            shutil.rmtree(folder)
        await self._run(server, "recover", server.folder, "--yes")
        await self._run(server, "down", server.folder)
        await self._start_without_standby()

    async def _start_without_standby(self) -> None:
        self._primary.start()
        await self._until("the restored or recovered primary does not serve", self._primary.serves)
        await self._clients.check_objects()
        await self._repeat(self._primary, "resume", "--yes", "--force")
        await self._add_standby()

    async def _roll_standby_back(self) -> None:
        """Return the standby to an older copy of its drives."""
        self._record("older copy of the standby")
        site = self._standby
        # A copy from before the end of the first setup would need a new token, because a token works once.
        if read_standby_record(site.server.folder) is None or (site.server.folder / REUSED_FOLDER).exists():
            await self._until("the standby does not connect", self._has_connected)
        site.cut_power()
        copies = {drive: drive.copy_contents() for drive in site.server.drives}
        site.boot()
        async with self._clients.running():
            await trio.sleep(self._rng.uniform(2, 6))
        site.cut_power()
        for drive, contents in copies.items():
            drive.swap_contents(contents)
        self._clients.forget_lag_claims()
        site.boot()

    async def _lose_standby_drive(self) -> None:
        self._record("loss of the standby's metadata drive")
        await self._standby.stop()
        self._standby.server.drives[0].erase()
        await self._add_standby()

    # ---- promotions

    async def _promote_as_planned(self, _user: str) -> None:
        """Try a planned promotion during faults. One site must then serve. Repeat the command if necessary."""
        async with self._clients.running():
            async with self._faults(self._rng.choice((0, 4))):
                await trio.sleep(self._rng.uniform(0, 1))
                if self._standby.server.host.is_on:
                    await self._standby.run("standby", "promote", "--yes")
            await self._until("no site serves after an attempt at a planned promotion", self._does_any_site_serve)
            await self._promote()
            await trio.sleep(1)
        await self._clients.check_objects()

    async def _promote_after_loss(self, user: str) -> None:
        """Promote by force while the primary is off. Its power then returns before the link does."""
        await self._make_standby_lag(user)
        self._cut_link(is_cut=True)
        self._primary.cut_power()
        await self._promote_by_force()
        await self._restart_old_primary_without_contact()

    async def _promote_in_partition(self, user: str) -> None:
        """Promote by force while the primary serves, and cannot be reached."""
        await self._make_standby_lag(user)
        self._cut_link(is_cut=True)
        await self._promote_by_force()
        if self._rng.random() < 0.5:
            self._standby.cut_power()
            await self._restart_old_primary_without_contact()
        else:
            self._cut_link(is_cut=False)
            await self._run_clients_after_fence()

    async def _force_early(self, user: str) -> None:
        """Promote by force although the primary can be reached."""
        await self._make_standby_lag(user)
        self._cut_link(is_cut=False)
        await self._promote_by_force()
        await self._run_clients_after_fence()

    async def _restart_old_primary_without_contact(self) -> None:
        async with self._clients.running():
            self._standby.boot()
            await trio.sleep(self._rng.choice((*7 * [4], _CUT_S_MAX)))
            self._cut_link(is_cut=False)
            await trio.sleep(self._rng.uniform(0, 5))

    async def _run_clients_after_fence(self) -> None:
        async def is_fenced() -> bool:
            return (await self._standby.status()).get("role") == "replaced"

        await self._until("the old primary is not fenced", is_fenced)
        async with self._clients.running():
            await trio.sleep(2)

    async def _promote_by_force(self) -> None:
        self._clients.check_history()
        found = await self._promote("--force")
        if not found.get("is_lossless"):
            self._clients.accept_loss(may_lack_content=bool(found.get("damage", True)))
        await self._clients.check_objects()
        if found.get("damage", True):
            await self._primary.run("check", "--delete-lost", "--yes", self._primary.server.folder, has_dir=False)

    async def _promote(self, *options: str) -> dict[str, Any]:
        """Repeat the command until the standby serves, and swap the roles. Return the command's result, if known."""
        site, found, until = self._standby, {}, WORLD.now + TIMEOUT_S
        cutting = threading.Thread(target=self._cut_power_during_promotion, args=(self._states.count,))
        if is_interrupted := self._rng.random() < 0.3 and not self._is_promoted():
            cutting.start()
        while True:
            code, output = await site.run("standby", "promote", "--yes", "--json", *options)
            if not code:
                found = json.JSONDecoder().raw_decode(output, output.index("{"))[0]
            if is_interrupted and self._is_promoted():
                await trio.to_thread.run_sync(cutting.join)
            if await site.serves():
                break
            if WORLD.now > until:
                self._fail(f"the promotion does not finish: {output[-400:]}")
            await trio.sleep(2)
        self._primary, self._standby = self._standby, self._primary
        self._clients.switch_primary(self._primary)
        return found

    def _is_promoted(self) -> bool:
        return (record := read_standby_record(self._standby.server.folder)) is not None and record.stage != "following"

    def _cut_power_during_promotion(self, earlier: int) -> None:
        site = self._standby
        self._states.wait_for_promotion(earlier, TIMEOUT_S)
        WORLD.sleep(0.2 * self._rng.random() ** 3)
        self._record("power cut during a promotion")
        site.cut_power()
        site.boot()

    async def _does_any_site_serve(self) -> bool:
        return await self._primary.serves() or await self._standby.serves()

    # ---- standbys

    async def _fail_back(self) -> None:
        """Make the old primary the standby. The new primary must then report a revocation that it has lost."""
        await self._repeat(self._primary, "resume", "--yes", "--force")
        await self._add_standby()
        await self._until("the old primary does not become a standby", self._has_connected)
        if self._revoked and self._revoked in await self._repeat(self._primary, "user", "list"):
            lost = await self._repeat(self._primary, "standby", "lost", "--yes")
            if f"RemoveUser {self._revoked}" not in lost and "no longer in the old primary's log" not in lost:
                self._fail(f"the removal of {self._revoked} was lost, but the new primary reports only: {lost}")
            self._cluster.count("reported losses of a revocation")

    async def _add_standby(self) -> None:
        site, origins = self._standby, [f"--origin=http://{one.host.address}:9000" for one in self._primary.servers]
        if site.server.command:
            await site.stop()
        if site.name in json.dumps(await self._primary.read_operator_api("/standbys")):
            await self._repeat(self._primary, "standby", "remove", site.name, done="no standby")
        words = (await self._repeat(self._primary, "standby", "add", site.name, *origins)).split()
        self._clients.forget_lag_claims()
        site.start(f"--standby={max(words, key=len)}", "--discard-newer")

    async def _standby_facts(self) -> dict[str, Any]:
        facts: list[dict[str, Any]] = (await self._standby.read_operator_api("/standbys")).get("standbys") or [{}]
        return facts[0]

    async def _has_connected(self) -> bool:
        return bool((await self._standby_facts()).get("received_bytes"))

    async def _is_promotable(self) -> bool:
        return bool((await self._standby_facts()).get("complete_until"))

    async def _wait_until_current(self) -> None:
        async def is_current() -> bool:
            return (await self._standby_facts()).get("state") == "current"

        await self._until("the standby does not become current", is_current)

    # ---- commands

    async def _until(self, failure: str, is_reached: Callable[[], Awaitable[bool]]) -> None:
        began = WORLD.now
        while not await is_reached():
            if WORLD.now > began + TIMEOUT_S:
                reasons = [(await one.status()).get("reasons") for one in (self._primary, self._standby)]
                self._fail(f"{failure}; the primary reports {reasons[0]}, and the standby {reasons[1]}")
            await trio.sleep(1 + (WORLD.now - began) / 10)

    async def _repeat(self, site: Site, *words: object, done: str = "\0") -> str:
        """Repeat a command until it succeeds, or until its error has the text `done`. Return its output."""
        began = WORLD.now
        while (result := await site.run(*words))[0] and done not in result[1]:
            if WORLD.now > began + TIMEOUT_S:
                self._fail(f"`trilith {' '.join(map(str, words))}` keeps failing: {result[1][-400:]}")
            await trio.sleep(2 + (WORLD.now - began) / 5)
        return result[1]

    async def _run(self, server: Server, *words: object) -> None:
        code, output = await trio.to_thread.run_sync(server.run_command, *words)
        if code:
            self._cluster.transcript.finish_seed(f"disaster: `trilith {words[0]}` has failed: {output.decode()[-600:]}")

    def _fail(self, text: str) -> NoReturn:
        self._cluster.transcript.finish_seed(f"standby: {text}")
