"""Full backups under the faults. A run may fail, or name chunks that it could not read. At the end each run that has
succeeded must be whole, and a last run must succeed."""

from pathlib import Path

import trio

from chaos.combined.checks import RECOVERED_S_MAX
from chaos.combined.site import ClientSite
from cluster.config import FILE_NAME

PAUSE_S = 15.0
"""The time between two runs (longer than garbage needs to be deleted)."""

KEEP = 3


class Backups:
    """The backups of one site, in a folder."""

    def __init__(self, site: ClientSite, folder: Path) -> None:
        self._site = site
        self._place = (str(folder), "--dir", str(site.directory))
        self._whole: list[str] = []
        self._is_settled = False

    async def run(self, pause_s: float = PAUSE_S) -> None:
        """Make backups until cancelled. A run is completed first, because a killed one would hold garbage."""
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
        """After the faults, make the run that the status asks for after a failed one. First verify every byte of the
        runs that are kept, because that run would send what they lack."""
        while not (self._site.directory / FILE_NAME).exists():  # noqa: ASYNC110 - an emptied host joins again
            await trio.sleep(1)
        code, listed = await self._site.run_command("backup", "list", *self._place)
        if code and self._whole:
            self._site.violation(f"the backups cannot be listed: {listed.decode()}")
        for name in self._whole:
            if name.encode() in listed:
                await self._verify("--run", name)
        while await self._add():  # noqa: ASYNC110 - other processes are starting
            await trio.sleep(1)
        self._is_settled = True

    async def check(self) -> None:
        """Make a last run, and verify it."""
        if not self._is_settled:
            self._site.violation("no backup has succeeded in time after the faults")
        if failure := await self._add():
            self._site.violation(f"the backup after the faults has failed: {failure}")
        await self._verify()

    async def _add(self, *options: str) -> str:
        """Returns the output of a run that has failed."""
        code, output = await self._site.run_command("backup", "add", *self._place, "--full", *options)
        if b"Traceback" in output:
            self._site.violation(f"a backup has crashed: {output.decode()}")
        if b"damaged file" in output:
            self._site.violation(f"a backup has mended what no fault has damaged: {output.decode()}")
        if code:
            return f"exit code {code}, {output.decode()}"
        self._whole.append(output.decode().removeprefix("saved run ").split()[0])
        return ""

    async def _verify(self, *options: str) -> None:
        code, output = await self._site.run_command("backup", "verify", *self._place, "--read", *options)
        self._site.count("verified backups")
        if code:
            self._site.violation(f"a backup that has succeeded is not whole: {output.decode()}")
