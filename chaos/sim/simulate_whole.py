"""Runs seeds of the whole-product simulator (`chaos.sim.whole`), which must run in separate processes."""

import os
import shlex
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from random import Random
from select import select
from typing import IO, NamedTuple

import msgspec

from chaos.sim.campaign import SeedBatchResults

FAULTS_S = 15.0
"""The default number of virtual seconds during which new faults are injected."""

LAYOUTS = ONE_FOLDER, FOUR_DRIVES, THREE_HOSTS = "one-folder", "four-drives", "three-hosts"

FAULTS: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(("kill", "pause", "restart", "power-cut", "wrong-clock", "late-deletion"), LAYOUTS),
    **dict.fromkeys(("failed-sync", "full-drive", "frozen-drive", "cut-first-start", "cut-after-removal"), LAYOUTS),
    "cut-in-compaction": LAYOUTS,
    "busy": (ONE_FOLDER, FOUR_DRIVES),
    "cold-pages": LAYOUTS,
    **dict.fromkeys(
        ("cut-after-vote", "flipped-bits", "failed-reads", "absent-disk", "emptied"), (FOUR_DRIVES, THREE_HOSTS)
    ),
    **dict.fromkeys(("older-copy", "forked-copy"), (FOUR_DRIVES, THREE_HOSTS)),
    **dict.fromkeys(("damaged-page", "rotated-key"), LAYOUTS),
    **dict.fromkeys(("blackout", "cut-links", "slow-links"), (THREE_HOSTS,)),
}
FEATURES: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(("large", "shared", "encrypted", "expiring", "locked"), LAYOUTS),
    **dict.fromkeys(("watched", "reported", "replicated", "imported", "notified", "transfers", "backed-up"), LAYOUTS),
    **dict.fromkeys(("coded", "compressed", "rewritten"), (FOUR_DRIVES,)),
}

OTHER_DRIVES = "other-drives"
"""The name of the disaster after which a server is restored onto other drives, and must heal there."""

DISASTERS: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(("backup", "recovery"), LAYOUTS),
    OTHER_DRIVES: (ONE_FOLDER, FOUR_DRIVES),
    **dict.fromkeys(("self-repair", "salvage"), (ONE_FOLDER,)),
}
"""The disasters that a seed can end with, each with the layouts that support it."""

GROWTH = "growth"
"""The name of the fault in which the server starts with fewer drives, and gets the remaining drives while other faults
continue."""

REMOVAL, WRONG_REMOVAL = "removal", "wrong-removal"
"""The names of the faults in which the owner removes drives and cancels removals, and in which a drive is lost and the
owner tries to remove another one."""

UNEQUAL_DRIVES = "unequal-drives"
"""The name of the choice that gives the server's drives different sizes."""

HARD_DRIVES = "hard-drives"
"""The name of the choice with which members and chunk daemons write as they do on hard drives."""

LOST_WRITE = "lost-write"
"""The name of the fault in which a drive loses writes of a member's database."""

_DRIVE_CHOICES = GROWTH, REMOVAL, WRONG_REMOVAL, UNEQUAL_DRIVES
_DRIVE_CHANGES = (GROWTH,), (REMOVAL,), (WRONG_REMOVAL,), (REMOVAL, WRONG_REMOVAL)

REST = "rest"
"""The name of a fault that runs after all others: the clients have left, the idle stewards hold long leases, and then a
host returns with empty drives."""

CALENDAR_DAYS = {"year": 365, "weeks": 42}
"""The choices that replace all others with the scenario of `chaos.sim.whole.year`, and their lengths."""

PROMOTIONS = FORCED_PROMOTION, PLANNED_PROMOTION = "forced-promotion", "planned-promotion"
"""The names of the choices with which a standby follows the cluster, and is promoted (`chaos.sim.whole.standby`)."""

TWO_SITES = "two-sites"
"""The name of the choice with which two sites take turns as the primary (`chaos.sim.whole.two_sites`)."""

_SITE_FAULTS = ("kill", "pause", "restart", "power-cut", "wrong-clock", "full-drive", "frozen-drive", "rotated-key")

_NEED_FOUR_DRIVES = frozenset(
    {
        "damaged-page",
        LOST_WRITE,
        *(name for table in (FAULTS, FEATURES) for name, layouts in table.items() if ONE_FOLDER not in layouts),
    }
)

_NEED_FIXED_DRIVES = frozenset(
    {"older-copy", "forked-copy", "damaged-page", LOST_WRITE, "coded", "compressed", "rewritten"}
)

CHOICES = {layout: (layout,) for layout in LAYOUTS} | FAULTS | FEATURES | DISASTERS
CHOICES |= dict.fromkeys(_DRIVE_CHOICES, (FOUR_DRIVES,)) | {
    REST: (THREE_HOSTS,),
    HARD_DRIVES: LAYOUTS,
    LOST_WRITE: LAYOUTS,
}
CHOICES |= dict.fromkeys(CALENDAR_DAYS, (ONE_FOLDER,))
CHOICES |= dict.fromkeys((*PROMOTIONS, TWO_SITES), LAYOUTS)


class SeedPlan(NamedTuple):
    """The plan of one seed: its cluster layout, faults, features and disasters."""

    layout: str
    faults: list[str]
    features: list[str]
    disasters: list[str]
    promotion: str = ""

    @property
    def needs_redundancy(self) -> bool:
        """Whether a fault destroys data, or a client needs all four drives, whatever the status has promised."""
        return not (_NEED_FOUR_DRIVES | {WRONG_REMOVAL}).isdisjoint([*self.faults, *self.features])

    def __str__(self) -> str:
        return " ".join([self.layout, *self.faults, *self.features, *self.disasters, self.promotion]).rstrip()


class SeedRequest(msgspec.Struct, frozen=True):
    """A request to run one seed. `trace` prints its transcript on standard error, and `coverage` records the executed
    lines.

    A `scenario` replaces the seed's plan. It consists of the name of a function, as MODULE:NAME, followed by the
    function's arguments.
    """

    seed: int
    seconds: float = FAULTS_S
    choices: tuple[str, ...] = ()
    mutant: str = ""
    trace: bool = False
    coverage: bool = False
    scenario: tuple[str, ...] = ()

    @property
    def days(self) -> int:
        """The length of the chosen calendar scenario, or 0."""
        return max((CALENDAR_DAYS.get(name, 0) for name in self.choices), default=0)

    def plan(self) -> SeedPlan:
        """Return the plan of this seed. The seed picks a cluster layout that fits the user's `choices`.

        The seed also picks the faults, features and disasters, unless the `choices` name anything other than a layout,
        a promotion and the kind, sizes or changes of the drives. Raises ValueError if the `choices` cannot be combined.
        """
        rng = Random(f"{self.seed} plan")
        layouts = [one for one in LAYOUTS if all(one in CHOICES[name] for name in self.choices)]
        drives = [name for name in _DRIVE_CHOICES if name in self.choices]
        if (
            not layouts
            or len({*DISASTERS, *PROMOTIONS}.intersection(self.choices)) > 1
            or _excluded_by(drives).intersection(self.choices)
        ):
            raise ValueError(f"no seed can have {' and '.join(self.choices)} together; remove one of these choices")
        layout = layouts[self.seed % len(layouts)]
        if self.days:
            if len(names := {*self.choices} - {layout}) > 1:
                raise ValueError(f"no seed can have {' and '.join(self.choices)} together; remove one of these choices")
            return SeedPlan(layout, [*names], [], [])

        if TWO_SITES in self.choices:
            return self._plan_two_sites(rng, layouts)

        def pick_from(table: dict[str, tuple[str, ...]], *numbers: int) -> list[str]:
            if {*self.choices} - {layout, *PROMOTIONS, HARD_DRIVES, *_DRIVE_CHOICES}:
                return [name for name in table if name in self.choices]
            return rng.sample([name for name in table if layout in table[name]], rng.choice(numbers))

        faults, features, disasters = (
            pick_from(FAULTS, 1, 2, 3, 4, 5),
            pick_from(FEATURES, 0, 1, 1, 2),
            pick_from(DISASTERS, 0, 1),
        )
        if not self.choices and layout == FOUR_DRIVES:
            drives += rng.choices([(), *_DRIVE_CHANGES], (8, 5, 4, 2, 1))[0]
            drives += [UNEQUAL_DRIVES] * (rng.random() < 0.4)
        faults, features = ([one for one in names if one not in _excluded_by(drives)] for names in (faults, features))
        faults += drives
        if REST in self.choices or (not self.choices and layout == THREE_HOSTS and rng.random() < 0.25):
            faults.append(REST)
        if HARD_DRIVES in self.choices or (not self.choices and rng.random() < 0.5):
            faults.append(HARD_DRIVES)
        promotion = next((one for one in PROMOTIONS if one in self.choices), "")
        if not self.choices and rng.random() < 0.25:
            promotion = FORCED_PROMOTION if disasters or REST in faults else rng.choice(PROMOTIONS)
        if LOST_WRITE in self.choices or (
            not self.choices and rng.random() < 0.15 and LOST_WRITE not in _excluded_by(drives)
        ):
            faults.append(LOST_WRITE)
        if not self.choices and rng.random() < 0.1:
            return self._plan_two_sites(rng, [layout])
        return SeedPlan(layout, faults, features, [] if promotion in self.choices else disasters, promotion)

    def _plan_two_sites(self, rng: Random, layouts: list[str]) -> SeedPlan:
        """Plan a seed with two sites. Most have one folder at each site, which costs the least."""
        if {*self.choices} - {TWO_SITES, *LAYOUTS, *_SITE_FAULTS}:
            raise ValueError(f"no seed can have {' and '.join(self.choices)} together; remove one of these choices")
        (layout,) = rng.choices(layouts, [18 if one == ONE_FOLDER else 1 for one in layouts])
        faults = [name for name in _SITE_FAULTS if name in self.choices] or rng.sample(_SITE_FAULTS, rng.randint(1, 4))
        return SeedPlan(layout, faults, [], [], TWO_SITES)

    @property
    def command(self) -> str:
        """The shell command that repeats this seed with a full trace."""
        words = ["trilith", "chaos", "simulate", "whole", "--seed", str(self.seed)]
        words += ["--seconds", str(self.seconds)] * (self.seconds != FAULTS_S)
        words += [f"--with={name}" for name in self.choices]
        return shlex.join([*words, *["--mutant", self.mutant] * bool(self.mutant), "--trace"])


def _excluded_by(drive_choices: Sequence[str]) -> frozenset[str]:
    """Return the choices that a seed cannot have together with these changes of the drives."""
    if GROWTH in drive_choices:
        return _NEED_FOUR_DRIVES | {REMOVAL, WRONG_REMOVAL}
    return _NEED_FIXED_DRIVES if {REMOVAL, WRONG_REMOVAL}.intersection(drive_choices) else frozenset()


class SeedResult(msgspec.Struct, frozen=True):
    """The result of one seed of the whole-product simulator.

    `broken` is the violation, if any, and `last` has the transcript lines before it. Identical runs have the same
    `digest`.
    """

    seed: int
    broken: str = ""
    digest: str = ""
    virtual_s: float = 0.0
    cpu_s: float = 0.0
    counts: dict[str, int] = {}
    last: list[str] = []
    lines: dict[str, list[int]] = {}

    def describe(self, request: SeedRequest) -> str:
        """Format the result as one summary line. After a violation, add the last events, the violation, and the command
        that repeats the seed."""
        head = f"seed {self.seed}, digest {self.digest or 'unknown'}: {request.plan()}"
        end = f"seed {self.seed} violated {self.broken}\nTo repeat it: {request.command}"
        last = ["Last events before the violation:", *self.last] if self.last else []
        return "\n".join([head, *last, end]) if self.broken else head

    def to_batch_results(self) -> SeedBatchResults:
        broken = {str(self.seed): self.broken} if self.broken else {}
        digests = {str(self.seed): self.digest} if self.digest else {}
        return SeedBatchResults(
            self.seed, self.seed, 1, self.virtual_s / 3600, self.cpu_s, self.counts, broken, digests
        )

    def print(self) -> None:
        """Print the result as JSON on the real standard output, not the simulated one."""
        print(msgspec.json.encode(self).decode(), file=sys.__stdout__, flush=True)


def simulate(requests: Iterable[SeedRequest], jobs: int = 1) -> Iterator[tuple[SeedRequest, SeedResult]]:
    """Run seeds in `jobs` processes, and yield each request with its result as soon as its seed has finished."""
    command = [sys.executable, "-P", "-m", "chaos.sim.whole"]
    environment = {**os.environ, "PYTHONHASHSEED": "0", "TZ": "UTC"}
    waiting = iter(requests)
    running: dict[IO[bytes], tuple[IO[bytes], SeedRequest]] = {}

    def send_next_request(given: IO[bytes], results: IO[bytes]) -> None:
        if (request := next(waiting, None)) is not None:
            given.write(msgspec.json.encode(request) + b"\n")
            given.flush()
            running[results] = given, request

    with ExitStack() as stack:
        for _ in range(jobs):
            # The command runs our own `chaos.sim.whole` package.
            process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE)  # noqa: S603
            stack.enter_context(process)
            assert process.stdin is not None
            assert process.stdout is not None
            send_next_request(process.stdin, process.stdout)
        while running:
            results = select([*running], [], [])[0][0]
            given, request = running.pop(results)
            if not (line := results.readline()):
                raise RuntimeError("the simulator process exited without a result")
            yield request, msgspec.json.decode(line, type=SeedResult)
            send_next_request(given, results)
