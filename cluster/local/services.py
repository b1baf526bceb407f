"""Finds the installed systemd units of clusters, and the folders that their sandboxes make read-only (systemd.exec(5)).

This module reads the unit files, so it works for every user, and also while a service is stopped.
"""

import os
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from cluster.errors import Refused
from cluster.local.systemd import HOME_FOLDERS, SYSTEM_FOLDERS, quote_unit_value

UNIT_FOLDERS = (Path("/usr/lib/systemd/system"), Path("/run/systemd/system"), Path("/etc/systemd/system"))
"""The folders that contain systemd units. A file in a later folder overrides a file of the same name."""

_OFF = ("no", "false", "off", "0")


class Service(NamedTuple):
    """A systemd unit that runs `trilith up` on a folder. `settings` maps each key of the unit to its list of values."""

    name: str
    folder: Path
    settings: dict[str, list[str]]

    def can_write(self, path: Path) -> bool:
        """Return whether the unit's sandbox allows writing to the path. The rule with the longest matching path
        applies."""
        system, home = ((self.settings.get(key) or ["no"])[-1] for key in ("ProtectSystem", "ProtectHome"))
        levels = {"strict": ("/",), "full": SYSTEM_FOLDERS} | dict.fromkeys(_OFF, ())
        rules = dict.fromkeys(levels.get(system, {*SYSTEM_FOLDERS} - {"/etc"}), False)
        rules |= dict.fromkeys(() if home in _OFF else HOME_FOLDERS, False)
        for key in ("ReadWritePaths", "ReadOnlyPaths", "InaccessiblePaths"):
            rules |= {word.lstrip("-+"): key == "ReadWritePaths" for word in self.settings.get(key, ())}
        real = {Path(os.path.realpath(text)): is_open for text, is_open in rules.items()}
        return next((real[one] for one in (path, *path.parents) if one in real), True)


def installed_services() -> Iterator[Service]:
    """Yield the installed Trilith units, from the Debian package or from `trilith service`, whatever their names."""
    for name, file in _find_unit_files("*.service").items():
        with suppress(OSError, ValueError):
            if "\nDescription=Trilith object store " in (text := file.read_text()):
                drop_ins = (one.read_text() for one in _find_unit_files(f"{name}.d/*.conf").values())
                settings = _parse_unit("\n".join((text, *drop_ins)))
                _executable, verb, folder, *_ = settings.get("ExecStart", [])
                if verb == "up":
                    yield Service(name, Path(folder.replace("$$", "$")), settings)


def refuse_folder_outside_sandbox(cluster: Path, folder: Path) -> None:
    """Check that the systemd service of the cluster in `cluster` may write to `folder`.

    Raises Refused (BadFolder) if the service's sandbox makes the folder read-only.
    """
    for one in installed_services():
        real = Path(os.path.realpath(folder))
        if os.path.realpath(one.folder) == os.path.realpath(cluster) and not one.can_write(real):
            raise Refused(
                "BadFolder",
                f"{real} is read-only for {one.name}. Choose a folder in /mnt, /srv or /var. Or create the folder, "
                f"add `ReadWritePaths={quote_unit_value(f'-{real}')}` under `[Service]` with `sudo systemctl edit "
                f"{one.name}`, and restart the service",
            )


def _find_unit_files(pattern: str) -> dict[str, Path]:
    return dict(sorted({file.name: file for folder in UNIT_FOLDERS for file in folder.glob(pattern)}.items()))


def _parse_unit(text: str) -> dict[str, list[str]]:
    settings: dict[str, list[str]] = {}
    for line in text.replace("\\\n", " ").splitlines():
        key, _, value = map(str.strip, line.partition("="))
        with suppress(ValueError):  # an unbalanced quote, such as an apostrophe in a comment
            settings[key] = [*settings.get(key, ()), *shlex.split(value.replace("%%", "%"))] if value else []
    return settings
