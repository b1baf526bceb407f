"""The owner of a server, who adds and removes drives while other faults continue, makes mistakes, and cancels changes.

The owner believes what the product says: a drive is wiped as soon as the status has released it.
"""

import threading
from collections.abc import Callable
from random import Random

from chaos.sim.campaign import FAULT_PREFIX
from chaos.sim.machine.drives import Drive
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from chaos.sim.whole.cluster import Cluster

DRIVES_MIN = 3
"""The owner keeps this many drives, so that the server must still survive the loss of one."""


class Owner:
    """Changes the drives of the only server. The first drive always stays, because commands find the server by it.

    `restart` restarts the server, so that a change of its command line takes effect.
    """

    def __init__(self, cluster: Cluster, restart: Callable[[], None]) -> None:
        self._cluster, self._server, self._restart = cluster, cluster.servers[0], restart
        self._rng = Random(f"{cluster.seed} owner")
        self._leaving: Drive | None = None  # the drive whose removal was requested, and not cancelled
        self._may_release_any = False
        self._lost: Drive | None = None
        self._commands: list[threading.Thread] = []

    def remove_and_maybe_cancel(self) -> None:
        """Start the removal of a drive, unless one is in progress, and often cancel it at a random moment."""
        if not self._is_command_running and len(self._given_drives()) > DRIVES_MIN:
            self._start_removal(self._leaving or self._rng.choice(self._given_drives()[1:]))
        WORLD.sleep(self._rng.uniform(0, self._rng.choice((2, 10))))
        if self._rng.random() < 0.5:
            self._cancel_removal()

    def maybe_cancel_growth(self) -> None:
        """Sometimes cancel a growth. The released drives are wiped later, so that the server grows again."""
        if self._rng.random() < 0.4:
            WORLD.sleep(self._rng.uniform(0, 15))
            self._may_release_any = True
            self._start("cancelled growth", "disk", "add", "--cancel")

    def remove_wrong_drive(self, lost: Drive) -> None:
        """Lose a drive, and try to remove another one in its place. That removal must not begin."""
        self._record_fault("lost drive", lost)
        self._lost = lost
        self._server.command = [word for word in self._server.command if word != lost.folder]
        self._server.cut_power()
        self._cluster.erase(lost)
        boot(self._server.host)
        WORLD.sleep(self._rng.uniform(2, 8))
        if self._leaving is None:
            wrong = self._rng.choice(self._given_drives()[1:])
            self._record_fault("wrong removal", wrong)
            self._start("accepted wrong removal", "disk", "remove", wrong.folder, "--yes")

    def follow_status(self, reasons: str, advice: str) -> str:
        """Do what the status advises after the faults. Return what the owner is still waiting for, if anything."""
        for drive in self._given_drives():
            if f"taking out {drive.folder}" in reasons and drive is not self._leaving and not self._may_release_any:
                self._cluster.transcript.finish_seed(f"removal: nobody wants {drive.folder} removed, but {reasons}")
            if f"{drive.folder} was taken out of the server" in advice:
                if any(drive.folder.iterdir()):  # otherwise the server has not noticed the empty drive yet
                    self._dispose_of(drive)
                return f"{drive.folder} was wiped"
        if self._lost is not None and "none of the given folders contains" in reasons:
            if self._leaving is not None and f"taking out {self._leaving.folder}" in reasons:
                self._cancel_removal()
            elif len(self._given_drives()) >= DRIVES_MIN and self._rng.random() < 0.8:
                self._run("removal of the lost drive", "disk", "remove", self._lost.folder, "--yes")
            else:
                self._server.command.insert(-1, self._lost.folder)
                self._restart()
            return "the lost drive is being removed or replaced"
        return "a command of the owner is still running" * self._is_command_running

    @property
    def _is_command_running(self) -> bool:
        return any(one.is_alive() for one in self._commands)

    def _given_drives(self) -> list[Drive]:
        return [drive for drive in self._server.drives if drive.folder in self._server.command]

    def _start_removal(self, drive: Drive) -> None:
        self._leaving = drive
        self._record_fault("removal", drive)
        self._start("finished removal", "disk", "remove", drive.folder, "--yes")

    def _cancel_removal(self) -> None:
        if (drive := self._leaving) and self._run("cancelled removal", "disk", "remove", drive.folder, "--cancel"):
            WORLD.sleep(1)
            # A removal command that is still running may not have stored its request yet.
            self._leaving = drive if self._is_command_running else None

    def _dispose_of(self, drive: Drive) -> None:
        """Wipe a released drive. Either take it off the command line first, or let the server add it again."""
        if drive is not self._leaving and not self._may_release_any:
            self._cluster.transcript.finish_seed(f"removal: the server has released {drive.folder}, which should stay")
        self._record_fault("wiped drive", drive)
        self._leaving = None
        if not self._may_release_any and len(self._given_drives()) > DRIVES_MIN and self._rng.random() < 0.6:
            self._server.command = [word for word in self._server.command if word != drive.folder]
            self._restart()
        self._cluster.erase(drive)

    def _start(self, success: str, *words: object) -> None:
        self._commands.append(threading.Thread(target=self._run, args=(success, *words), daemon=True))
        self._commands[-1].start()

    def _run(self, success: str, *words: object) -> bool:
        """Run a command, and count it as `success` if it succeeds. Other faults may kill it or make it fail."""
        if code := self._server.run_command(*words, "--dir", self._server.folder)[0]:
            self._cluster.transcript.record(f"`trilith {' '.join(map(str, words))}` exits with code {code}")
        else:
            self._cluster.count(FAULT_PREFIX + success)
        return not code

    def _record_fault(self, kind: str, drive: Drive) -> None:
        self._cluster.count(FAULT_PREFIX + kind)
        self._cluster.transcript.record(f"{FAULT_PREFIX}{kind}: {drive.folder}")
