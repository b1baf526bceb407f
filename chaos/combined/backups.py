"""Makes full backups while faults are injected.

A backup run may fail, or report chunks that it could not read. At the end, every successful run must be intact, and a
final run must succeed.
"""

from pathlib import Path

import trio

from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.site import WorkloadCluster
from cluster.config import FILE_NAME

PAUSE_S = 15.0
"""The pause between two backup runs. It is longer than garbage collection needs to delete a chunk."""

BACKUPS_KEPT = 3


class BackupWorkload:
    """Repeatedly backs up the cluster under test into a folder, and verifies the backups."""

    def __init__(self, site: WorkloadCluster, folder: Path) -> None:
        self._site = site
        self._target_arguments = (str(folder), "--dir", str(site.directory))
        self._successful_runs: list[str] = []
        self._is_settled = False

    async def run(self, pause_s: float = PAUSE_S) -> None:
        """Make backups until cancelled.

        On cancellation, the current backup is completed first, because a killed backup would block garbage collection.
        """
        try:
            while True:
                failure = None
                with trio.move_on_after(RECOVERY_TIMEOUT_S, shield=True):
                    failure = await self._make_backup("--keep", str(BACKUPS_KEPT))
                self._site.count("backups" if failure == "" else "failed backups")
                await trio.sleep(pause_s)
        finally:
            with trio.move_on_after(2 * RECOVERY_TIMEOUT_S, shield=True):
                await self._verify_backups_then_make_new()

    async def _verify_backups_then_make_new(self) -> None:
        """After the faults, verify the retained backups, and then retry a new backup until it succeeds.

        The cluster's status is not `ok` until a failed backup is followed by a successful one. The retained backups are
        verified byte by byte first, because the new backup would upload any data that they lack and so hide the loss.
        """
        while not (self._site.directory / FILE_NAME).exists():  # noqa: ASYNC110 - waits for a wiped host to rejoin
            await trio.sleep(1)
        code, listed = await self._site.run_command("backup", "list", *self._target_arguments)
        if code and self._successful_runs:
            self._site.record_violation(f"the backups cannot be listed: {listed.decode()}")
        for name in self._successful_runs:
            if name.encode() in listed:
                await self._verify_backup("--run", name)
        while await self._make_backup():  # noqa: ASYNC110 - retries while the servers are starting
            await trio.sleep(1)
        self._is_settled = True

    async def check(self) -> None:
        """Make a final backup and verify it. Records a violation if either step fails."""
        if not self._is_settled:
            self._site.record_violation("no backup succeeded within the timeout after the faults")
        if failure := await self._make_backup():
            self._site.record_violation(f"the final backup after the faults failed: {failure}")
        await self._verify_backup()

    async def _make_backup(self, *options: str) -> str:
        """Make one full backup. Return the empty string on success, or the exit code and output on failure."""
        code, output = await self._site.run_command("backup", "add", *self._target_arguments, *options)
        if b"Traceback" in output:
            self._site.record_violation(f"a backup crashed: {output.decode()}")
        if b"damaged file" in output:
            self._site.record_violation(
                f"a backup repaired a file that no injected fault had damaged: {output.decode()}"
            )
        if code:
            return f"exit code {code}, {output.decode()}"
        self._successful_runs.append(output.decode().removeprefix("saved run ").split()[0])
        return ""

    async def _verify_backup(self, *options: str) -> None:
        code, output = await self._site.run_command("backup", "verify", *self._target_arguments, "--read", *options)
        self._site.count("verified backups")
        if code:
            self._site.record_violation(f"a backup that reported success failed verification: {output.decode()}")
