"""A year in the life of a NAS with the default timings, whose owner types no command after the first day.

The server is off each night and for a holiday, boots with wrong clocks, and has its drive filled. Its time daemon needs
a while after each boot. Odd seeds set `clock.trust_synchronized`. Each day, clients write, and these checks run:

    early     a lock has ended, or an object or an upload has expired, before its period had passed
    late      a lock, an object, an upload or deleted content has outlasted its period
    dates     a new object has a wrong date although the clock is right
    overdue   the last backup, snapshot or scrub is too old, or the status is not `ok`

Nights and the idle hours of a day are skipped in one step. To the server, those hours look like a stalled machine.
The threads of simulated processes never end, so a new real process continues the seed every few nights.
"""

import posix
import re
import signal
import time
from dataclasses import dataclass, field
from datetime import datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from random import Random
from typing import NoReturn

import msgspec
import trio

from api.runtime.http.timestamps import iso_time
from api.steward.catch_up import first_full_round_s
from chaos.harness.http_client import Connection, Response
from chaos.sim.machine.files import DRIVES, restore_inode_numbers, save_inode_numbers
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import EPOCH_S, WORLD
from chaos.sim.simulate_whole import SeedResult
from chaos.sim.whole.cluster import Cluster
from chaos.sim.whole.transcript import process_label
from cluster.limits import KIB, Timings
from metaraft.protocol.clock import TOLERANCE_MS

HOUR_S, DAY_S = 3600, 86_400
HOLIDAY_DAYS = 16

CONTINUE_EXIT_CODE = 75
"""The exit code with which the real process of a seed asks for its successor."""

_DAYS_PER_PROCESS = 5
_PROGRESS_FILE = Path("tmp", "year.json")

_PERIOD_DAYS = 3
"""The period of the locks and of the lifecycle rule."""

_SLACK_DAYS = 3
"""How late an expiry may be: ages and their corrections are rounded to whole days, and the server works once a day."""

_LOCK = f"""<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>
<Mode>COMPLIANCE</Mode><Days>{_PERIOD_DAYS}</Days></DefaultRetention></Rule></ObjectLockConfiguration>"""
_LIFECYCLE = f"""<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter><Prefix>logs/</Prefix></Filter>
<Expiration><Days>{_PERIOD_DAYS}</Days></Expiration></Rule></LifecycleConfiguration>"""


@dataclass(eq=False)
class _Period:
    """Something that must last until the true time `ends_s`, and be gone at `gone_s`. Downtime that the server may not
    count postpones `gone_s`."""

    kind: str
    target: str
    ends_s: float
    gone_s: float


@dataclass
class _Progress:
    """What the next real process needs besides the drives."""

    now: float = 0.0
    days_done: int = 0
    written: int = 0
    scrub_date_ms: int = 0
    scrubbed_s: float = EPOCH_S
    periods: list[_Period] = field(default_factory=list)
    inode_numbers: list[tuple[int, int, int, int]] = field(default_factory=list)
    result: SeedResult | None = None


def _true_s() -> float:
    return EPOCH_S + WORLD.now


class Year:
    """Runs the scenario on a cluster with one server, for a number of `days`."""

    def __init__(self, cluster: Cluster, days: int) -> None:
        self._cluster, self._server, self._days = cluster, cluster.servers[0], days
        self._trusts_clock = bool(cluster.seed % 2)
        self._backups = cluster.new_drive(self._server.host, "backups").folder / "saved"
        self._day, self._progress = 0, _Progress()
        if _PROGRESS_FILE.exists():
            self._progress = msgspec.json.decode(_PROGRESS_FILE.read_bytes(), type=_Progress)
        if (earlier := self._progress.result) is not None:
            WORLD.now = self._progress.now
            restore_inode_numbers(self._progress.inode_numbers)
            WORLD.random.seed(earlier.digest)
            cluster.transcript.continue_after(earlier)
        self._rng = Random(f"{cluster.seed} day {self._progress.days_done}")

    async def run(self) -> None:
        rng, cluster, progress = Random(f"{self._cluster.seed} calendar"), self._cluster, self._progress
        leaves = rng.randrange(self._days // 4, self._days // 3)
        days = [day for day in range(self._days) if not leaves <= day < leaves + HOLIDAY_DAYS]
        offsets = [366 * DAY_S, -EPOCH_S, 8 * HOUR_S, -8 * HOUR_S, 5 * DAY_S] * (1 + self._days // 150)
        wrong = dict(zip(rng.sample(days[1:-8], len(offsets)), offsets, strict=True)) | {0: rng.choice(offsets)}
        full_day = rng.choice(days[1:-8])
        cluster.use_default_timings(trusts_clock=self._trusts_clock)
        for self._day in days[progress.days_done :][:_DAYS_PER_PROCESS]:
            await self._boot(wrong.get(self._day, 0))
            await self._write()
            if self._day in wrong:
                cluster.count("fault: boot with a wrong clock")
                await trio.sleep(40)
                await self._check_periods(is_clock_right=False)
            self._set_clock(0, is_synchronized=True)
            await trio.sleep(3)
            await self._write()
            if self._day == full_day:
                await self._fill_drive()
            await trio.sleep(75)
            await self._check_status()
            for drive in DRIVES.values():  # the kernel writes its caches back during the idle hours
                await trio.to_thread.run_sync(drive.sync, None)
            # A power cut may bring a deleted file back. The minutes in which the server searches for such orphans
            # cannot be skipped, because that search must follow a round of garbage collection.
            if any(one.kind == "content" and _true_s() > one.ends_s + 2.5 * DAY_S for one in progress.periods):
                WORLD.now = self._server.host.booted_at + first_full_round_s(Timings()) + 60
                await trio.sleep(220)
            WORLD.now += 14 * HOUR_S
            await trio.sleep(35)
            await self._check_periods(is_clock_right=True)
            await trio.to_thread.run_sync(self._switch_off)
            progress.days_done += 1
        if progress.days_done < len(days):
            self._continue_in_new_process()
        await self._boot(0)
        await self._run("check", cluster.directory)
        await self._run("backup", "verify", self._backups, "--read", "--dir", cluster.directory)

    def _continue_in_new_process(self) -> NoReturn:
        self._progress.now, self._progress.result = WORLD.now, self._cluster.transcript.result()
        self._progress.inode_numbers = save_inode_numbers()
        _PROGRESS_FILE.write_bytes(msgspec.json.encode(self._progress))
        posix._exit(CONTINUE_EXIT_CODE)

    # ---- the machine

    async def _boot(self, offset_s: float) -> None:
        off_s = (8 * HOUR_S - WORLD.now) % DAY_S + DAY_S * max(0, self._day - 1 - WORLD.now // DAY_S)
        WORLD.now += off_s
        for one in self._progress.periods:
            is_long = one.kind == "lock" or off_s > DAY_S
            if is_long and (one.kind == "content" or not self._trusts_clock):
                one.gone_s += off_s
        self._cluster.transcript.record(f"day {self._day}: boots with a clock that is off by {offset_s} s")
        self._set_clock(offset_s, is_synchronized=False)
        boot(self._server.host)
        if not self._server.command:
            self._cluster.start()
        until = WORLD.now + 120
        while not (status := await self._cluster.status()).get("leader") or not status["chunkds"][0]["bytes_total"]:
            if WORLD.now > until:
                self._fail("start", str(status["reasons"]))
            await trio.sleep(2)
        if not self._day:
            await self._set_up()

    def _set_clock(self, offset_s: float, *, is_synchronized: bool) -> None:
        """Set the server's clock. The clients sign with the server's time, as SDKs do after a refusal."""
        self._server.host.offset_s = WORLD.process.host.offset_s = offset_s
        self._server.host.has_time_daemon = is_synchronized

    def _switch_off(self) -> None:
        is_clean = self._rng.random() < 0.9
        for supervisor in [one for one in self._server.processes() if is_clean and process_label(one) == "server"]:
            WORLD.send_signal(supervisor, signal.SIGTERM)
            WORLD.join(supervisor)
            for drive in DRIVES.values():
                drive.sync(None)
        self._server.cut_power()
        self._cluster.count("fault: night off" if is_clean else "fault: power cut")

    async def _fill_drive(self) -> None:
        """Let another program fill the drives until a write is refused, and free the space two minutes later."""
        before = [drive.free_bytes for drive in self._server.drives]
        for drive in self._server.drives:
            drive.free_bytes = self._rng.choice((0, 200 * KIB))
        await trio.sleep(10)
        await self._request("PUT", "/files/too-much", self._rng.randbytes(900 * KIB), allowed=(503, 507))
        await trio.sleep(120)
        for drive, free_bytes in zip(self._server.drives, before, strict=True):
            drive.free_bytes = free_bytes
        await trio.sleep(240)
        await self._write()
        self._cluster.count("fault: full drive")

    # ---- the clients

    async def _set_up(self) -> None:
        await self._request("PUT", "/locked", headers="x-amz-bucket-object-lock-enabled: true\r\n")
        await self._request("PUT", "/locked?object-lock=", _LOCK.encode())
        for bucket in ("files", "photos"):
            await self._request("PUT", f"/{bucket}")
        await self._request("PUT", "/files?lifecycle=", _LIFECYCLE.encode())
        for number in range(30):
            await self._request("PUT", f"/photos/{number}", self._rng.randbytes(5 * KIB))
        here = "--dir", self._cluster.directory
        await self._run("backup", "add", self._backups, "--every=20h", "--keep=2", *here)
        await self._run("bucket", "set", "photos", "--snapshot-every=1d", "--keep=2", *here)

    async def _write(self) -> None:
        self._progress.written += 1
        name, period_s, host = f"{self._day}-{self._progress.written}", _PERIOD_DAYS * DAY_S, self._server.host
        until = iso_time(int(1000 * (_true_s() + period_s)))
        explicit = f"x-amz-object-lock-mode: COMPLIANCE\r\nx-amz-object-lock-retain-until-date: {until}\r\n"
        headers = f"{explicit}x-amz-checksum-crc32: AAAAAA==\r\n" * (host.has_time_daemon and self._rng.random() < 0.5)
        response = await self._request("PUT", f"/locked/{name}", headers=headers)
        version = f"/locked/{name}?versionId={response.headers['x-amz-version-id']}"
        stored = (await self._request("HEAD", version)).headers
        # A lock holds until the date that it shows, even if that date came from a clock that was ahead.
        shown_s = datetime.fromisoformat(stored["x-amz-object-lock-retain-until-date"]).timestamp()
        self._begin("lock", version, period_s, max(0, shown_s - _true_s() - period_s) + HOUR_S)
        if not host.offset_s and abs(parsedate_to_datetime(stored["last-modified"]).timestamp() - _true_s()) > 60:
            self._fail("dates", f"a new object is dated {stored['last-modified']}")
        await self._request("PUT", f"/files/logs/{name}", b"log")
        self._begin("object", f"/files/logs/{name}", period_s)
        if host.offset_s or self._progress.written % 5 == 0:
            upload = re.findall(
                "<UploadId>(.*)</Up", (await self._request("POST", "/files/big?uploads=")).body.decode()
            )
            self._begin("upload", f"/files/big?uploadId={upload[0]}", Timings().upload_abandoned_s)
            before = self._chunk_files()
            await self._request("PUT", "/files/film", self._rng.randbytes(1100 * KIB))
            await self._request("DELETE", "/files/film")
            (chunk,) = self._chunk_files() - before
            self._begin("content", chunk, 0, 2 * (Timings().trash_s + _SLACK_DAYS * DAY_S))

    def _begin(self, kind: str, target: str, period_s: float, slack_s: float = _SLACK_DAYS * DAY_S) -> None:
        # Once the calendar has reached a wrong date, the server cannot tell it from a right one.
        if 0 < (offset_s := self._server.host.offset_s) < period_s + slack_s and kind in ("object", "upload"):
            slack_s += offset_s
        self._progress.periods.append(_Period(kind, target, _true_s() + period_s, _true_s() + period_s + slack_s))

    def _chunk_files(self) -> set[str]:
        """Return the ids of the chunks that have a file on a disk, including its trash."""
        names = (file.name for disk in self._cluster.disks() for file in disk.rglob("*"))
        return {found[0] for name in names if (found := re.search("[0-9a-f]{60}$", name))}

    # ---- the checks

    async def _check_periods(self, *, is_clock_right: bool) -> None:
        files = self._chunk_files()
        for one in [*self._progress.periods]:
            if one.kind == "content":
                is_gone = one.target not in files
            elif one.kind == "lock":
                is_gone = (await self._request("DELETE", one.target, allowed=(204, 400, 403))).status == 204
            else:
                is_gone = (await self._request("GET", one.target, allowed=(200, 404))).status == 404
            if is_gone and (early_s := one.ends_s - _true_s()) > TOLERANCE_MS / 1000:
                self._fail("early", f"the {one.kind} {one.target} has ended {early_s / HOUR_S:.1f} hours early")
            if is_gone:
                self._progress.periods.remove(one)
                self._cluster.count(f"ended on time: {one.kind}")
            elif is_clock_right and _true_s() > one.gone_s:
                self._fail(
                    "late", f"the {one.kind} {one.target} was due {(_true_s() - one.ends_s) / DAY_S:.1f} days ago"
                )

    async def _check_status(self) -> None:
        if (status := await self._cluster.status())["state"] != "ok":
            self._fail("overdue", f"the status is {status['state']}: {status['reasons']}")
        runs = (time.strptime(file.name[:15], "%Y%m%d-%H%M%S") for file in self._backups.glob("*/runs/*"))
        if not any(0 <= _true_s() - time.mktime(run) < DAY_S + HOUR_S for run in runs):
            self._fail("overdue", f"the backup has no run of the last day; the status has {status['backups']}")
        listed = await self._request("GET", "/buckets/photos/snapshots", s3=False)
        if time.strftime("auto-1d-%Y%m%d") not in listed.body.decode():
            self._fail("overdue", f"there is no snapshot of today: {listed.body!r}")
        date_ms = min(one["scrubbed_ms"] for one in status["chunkds"])
        # A scrub that ended under a wrong clock has a wrong date, so any change of the date counts.
        if date_ms and date_ms != self._progress.scrub_date_ms:
            self._progress.scrub_date_ms, self._progress.scrubbed_s = date_ms, _true_s()
            self._cluster.count("complete scrubs")
        if (age_s := _true_s() - self._progress.scrubbed_s) > Timings().chunk_scrub_s + _SLACK_DAYS * DAY_S:
            self._fail("overdue", f"no scrub has been completed for {age_s / DAY_S:.0f} days")

    async def _request(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        *,
        headers: str = "",
        allowed: tuple[int, ...] = (200, 204),
        s3: bool = True,
    ) -> Response:
        connection = Connection(self._cluster.access(), s3=s3, timeout_s=120)
        response = await connection.request(method, path, body=body, headers=headers)
        connection.close_nowait()
        if response.status not in allowed:
            self._fail("client", f"{method} {path} returns {response.status}: {response.body!r}")
        return response

    async def _run(self, *words: object) -> None:
        code, output = await self._cluster.run_command(*words)
        if code:
            self._fail("client", f"trilith {words[0]} fails: {output.decode()}")

    def _fail(self, check: str, text: str) -> NoReturn:
        self._cluster.transcript.finish_seed(f"{check}: on day {self._day}, {text}")
