"""Makes full backups while faults are injected.

A backup run may fail, or report chunks that it could not read. At the end, every successful run must be intact, and a
final run must succeed.
"""

from pathlib import Path

import trio

from chaos.combined.checks import RECOVERED_S_MAX
from chaos.combined.site import ClientSite
from cluster.config import FILE_NAME

PAUSE_S = 15.0
"""The pause between two backup runs. It is longer than garbage collection needs to delete a chunk."""

KEEP = 3


class Backups:
    """Repeatedly backs up the cluster under test into a folder, and verifies the backups."""

    def __init__(self, site: ClientSite, folder: Path) -> None:
        self._site = site
        self._place = (str(folder), "--dir", str(site.directory))
        self._whole: list[str] = []
        self._is_settled = False

    async def run(self, pause_s: float = PAUSE_S) -> None:
        """Make backups until cancelled.

        On cancellation, the current backup is completed first, because a killed backup would block garbage collection.
        """
        try:
            while True:
                failure = None
                with trio.move_on_after(RECOVERED_S_MAX, shield=True):
                    failure = await self._add("--keep", str(KEEP))
                self._site.count("backups" if failure == "" else "failed backups")
                await trio.sleep(pause_s)
        finally:
            with trio.move_on_after(2 * RECOVERED_S_MAX, shield=True):
                await self._settle()

    async def _settle(self) -> None:
        """After the faults, verify the retained backups, and then retry a new backup until it succeeds.

        The cluster's status requires a new backup after a failed one. The retained backups are verified byte by byte
        first, because the new backup would upload any data that they lack.
        """
        while not (self._site.directory / FILE_NAME).exists():  # noqa: ASYNC110 - waits for a wiped host to rejoin
            await trio.sleep(1)
        code, listed = await self._site.run_command("backup", "list", *self._place)
        if code and self._whole:
            self._site.violation(f"the backups cannot be listed: {listed.decode()}")
        for name in self._whole:
            if name.encode() in listed:
                await self._verify("--run", name)
        while await self._add():  # noqa: ASYNC110 - retries while the servers are starting
            await trio.sleep(1)
        self._is_settled = True

    async def check(self) -> None:
        """Make a final backup and verify it. Records a violation if either step fails."""
        if not self._is_settled:
            self._site.violation("no backup succeeded within the timeout after the faults")
        if failure := await self._add():
            self._site.violation(f"the final backup after the faults failed: {failure}")
        await self._verify()

    async def _add(self, *options: str) -> str:
        """Make one full backup. Return the empty string on success, or the exit code and output on failure."""
        code, output = await self._site.run_command("backup", "add", *self._place, "--full", *options)
        if b"Traceback" in output:
            self._site.violation(f"a backup crashed: {output.decode()}")
        if b"damaged file" in output:
            self._site.violation(f"a backup repaired a file that no injected fault had damaged: {output.decode()}")
        if code:
            return f"exit code {code}, {output.decode()}"
        self._whole.append(output.decode().removeprefix("saved run ").split()[0])
        return ""

    async def _verify(self, *options: str) -> None:
        code, output = await self._site.run_command("backup", "verify", *self._place, "--read", *options)
        self._site.count("verified backups")
        if code:
            self._site.violation(f"a backup that reported success failed verification: {output.decode()}")
