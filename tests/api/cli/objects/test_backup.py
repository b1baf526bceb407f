"""The commands of the page on backups that copy objects, as they are written there."""

import os
import re
import shutil
import sys
from pathlib import Path

import pytest
import trio

from tests.api.cli.served import commands

PAGE = Path(__file__).parents[4] / "docs/protect/backup.md"


def documented() -> str:
    """The commands, without those that set the endpoint and the keys."""
    section = (
        PAGE.read_text(encoding="utf-8").partition("\n## Copy objects as ordinary files\n")[2].partition("\n## ")[0]
    )
    return "\n".join(re.findall(r"^```\n(.*?)^```", section, re.DOTALL | re.MULTILINE)[1:])


@pytest.mark.probe
@pytest.mark.skipif(not (shutil.which("restic") and shutil.which("rclone")), reason="restic or rclone is missing")
async def test_objects_are_copied_and_restored_by_the_documented_commands(tmp_path: Path) -> None:
    photos, backup = tmp_path / "photos", tmp_path / "backup"
    (photos / "2026").mkdir(parents=True)
    (photos / "2026" / "cat ü.jpg").write_bytes(bytes(range(256)) * 100)
    backup.mkdir()
    (backup / "password").write_text("of the test")
    async with commands() as (trilith, _):
        await trilith("mb", "photos")
        await trilith("put", "-r", str(photos), "photos")
        environment = trilith.environment | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(PAGE.parents[2]),
            "HOME": str(tmp_path),
            "BACKUP": str(backup),
            "RCLONE_CONFIG_OTHER_TYPE": "alias",
            "RCLONE_CONFIG_OTHER_REMOTE": str(tmp_path / "other"),
        }
        script = ["bash", "-euxc", documented()]
        done = await trio.run_process(
            script, env=environment, cwd=tmp_path, capture_stdout=True, capture_stderr=True, check=False
        )
        assert done.returncode == 0, done.stderr.decode()
    for copy in (backup / "photos", Path(f"{backup}/restored{backup}/photos"), tmp_path / "other" / "photos"):
        assert (copy / "2026" / "cat ü.jpg").read_bytes() == bytes(range(256)) * 100
