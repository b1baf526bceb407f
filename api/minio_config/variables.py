"""Reads MinIO's variables, and remembers which were used, so that the start can name all others."""

import os
import re
from collections.abc import Mapping
from pathlib import Path

from cluster.errors import Refused
from cluster.typed_files import read_secret, read_text

PREFIX = "MINIO_"

_SECRETS = Path("/run/secrets")
_ASSIGNMENT = re.compile(r"""(?:export\s+)?(\w+)\s*=\s*(["']?)(.*)\2""")
_SWITCH = dict.fromkeys(("on", "true", "yes", "1", "enabled"), True)
_SWITCH |= dict.fromkeys(("off", "false", "no", "0", "disabled"), False)


class Variables:
    """The variables that begin with `MINIO_`, by the rest of their names. An empty variable counts as absent.

    The variables in the file MINIO_CONFIG_ENV_FILE win over the environment. All methods raise Refused (BadConfig), and
    OSError for a file that cannot be read.
    """

    def __init__(self, environment: Mapping[str, str]) -> None:
        given = dict(environment)
        if file := given.pop(f"{PREFIX}CONFIG_ENV_FILE", ""):
            given |= _assignments(Path(file))
        self._values = {name.removeprefix(PREFIX): given[name] for name in given if name.startswith(PREFIX)}
        self._unused = {name for name, value in self._values.items() if value}

    @property
    def unused(self) -> list[str]:
        """The whole names of the variables that nobody has read."""
        return sorted(PREFIX + name for name in self._unused)

    def with_secrets(self, secrets: Mapping[str, str]) -> dict[str, str]:
        """All variables by their whole names. The `secrets` replace the variables and files of the same names."""
        kept = {name: value for name, value in self._values.items() if name.removesuffix("_FILE") not in secrets}
        return {PREFIX + name: value for name, value in (kept | dict(secrets)).items() if value}

    def endings(self, name: str) -> list[str]:
        """The endings with which a variable is set: `_ID` for `NAME_ID`, and the empty one for `NAME`."""
        return sorted(one.removeprefix(name) for one in self._values if f"{one}_".startswith(f"{name}_"))

    def text(self, *names: str) -> str:
        """The value of the first of these variables that is set, or the empty string."""
        for name in names:
            if value := self._values.get(name):
                self._unused.discard(name)
                return value
        return ""

    def items(self, name: str, separators: str = ",") -> list[str]:
        """The elements of a list."""
        return [one.strip() for one in re.split(f"[{separators}]", self.text(name)) if one.strip()]

    def switch(self, *names: str) -> bool | None:
        """Whether a variable is `on`; None if it is absent."""
        if (text := self.text(*names)) and text.lower() not in _SWITCH:
            raise Refused("BadConfig", f"{PREFIX}{names[0]} is {text!r}; it must be on or off")
        return _SWITCH.get(text.lower())

    def secret(self, *names: str) -> str:
        """As `text`, but the file in `NAME_FILE` wins over `NAME`. A relative path may name a secret of Docker."""
        for name in names:
            if file := self.text(f"{name}_FILE"):
                if not (value := read_secret(_SECRETS / file if (_SECRETS / file).exists() else Path(file))):
                    raise Refused("BadConfig", f"{PREFIX}{name}_FILE names the empty file {file}")
                return value
            if value := self.text(name):
                return value
        return ""


def docker_secret(name: str) -> str:
    """The value of a secret of Docker, or the empty string if there is none. Raises as `Variables`."""
    if not os.path.exists(file := _SECRETS / name):
        return ""
    if not (value := read_secret(file)):
        raise Refused("BadConfig", f"the secret {file} is empty")
    return value


def _assignments(file: Path) -> dict[str, str]:
    found = {}
    for number, line in enumerate(map(str.strip, read_text(file).splitlines()), 1):
        if match := _ASSIGNMENT.fullmatch(line):
            found[match[1]] = match[3]
        elif line and not line.startswith("#"):
            raise Refused("BadConfig", f"line {number} of {file} is not like NAME=VALUE")
    return found
