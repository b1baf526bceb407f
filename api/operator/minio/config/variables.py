"""Reads MinIO's variables, and tracks which were used, so that the server can report the unused ones at startup."""

import os
import re
from collections.abc import Mapping
from pathlib import Path

from cluster.errors import Refused
from cluster.input_files import read_secret, read_text

PREFIX = "MINIO_"

_DOCKER_SECRETS_DIRECTORY = Path("/run/secrets")
_ASSIGNMENT = re.compile(r"""(?:export\s+)?([^#=]+?)\s*=\s*(["']?)(.*)\2""")
_COMMENT = re.compile(r"""\s#|^#\s|^(["']).*\1#""")
_BOOLEAN_VALUES = dict.fromkeys(("on", "true", "t", "yes", "1", "enabled"), True)
_BOOLEAN_VALUES |= dict.fromkeys(("off", "false", "f", "no", "0", "disabled"), False)
_IMAGE_DEFAULT_FILES = ("access_key", "secret_key", "kms_master_key", "config.env")
"""The file names that MinIO's container image sets by default, and that rarely exist.

Tools that recreate a container copy the variables with these names.
"""


class MinioVariables:
    """The variables that begin with `MINIO_`, accessed by their names without that prefix.

    As in MinIO, white space around a value is dropped, and an empty variable counts as absent. The variables in the
    file MINIO_CONFIG_ENV_FILE override the environment, and both override the `stored` variables of `mc admin config`.

    The methods raise Refused (BadConfig) for an invalid value, and OSError for a file that cannot be read.
    """

    def __init__(self, environment: Mapping[str, str], stored: Mapping[str, str] | None = None) -> None:
        given, assigned, quoted = dict(environment), dict[str, str](), set[str]()
        self.files: list[Path] = []
        """The files that contain variables or options, which a restart reads again."""
        if file := given.pop(f"{PREFIX}CONFIG_ENV_FILE", "").strip():
            self.files.append(Path(file))
            has_password = any(map(given.get, (f"{PREFIX}ROOT_PASSWORD", f"{PREFIX}SECRET_KEY")))
            # MinIO ignores a missing file. Do the same only if that cannot make the server start without the
            # intended root key.
            if not (_is_missing(Path(file)) and (has_password or file in _IMAGE_DEFAULT_FILES)):
                assigned, quoted = _parse_env_file(Path(file))
        self.others = {name: value for name, value in assigned.items() if not name.startswith(PREFIX)}
        """The variables in MINIO_CONFIG_ENV_FILE that do not begin with `MINIO_`, such as HTTPS_PROXY."""
        own = {name: value for name, value in given.items() if name.startswith(PREFIX)} | assigned
        self.names_with_comments = sorted(name for name in own.keys() - quoted if _COMMENT.search(own[name]))
        """The variables whose values seem to end with a comment. The environment files of MinIO, systemd and
        `docker run` have comments only on separate lines."""
        self._given = _minio_variables(given | assigned)
        self._given.pop("CONFIG_ENV_FILE", None)
        self._values = _minio_variables(stored or {}) | self._given
        self._unused = set(self._values)
        self._from_files: dict[str, str] = {}

    @property
    def unused_variable_names(self) -> list[str]:
        """The full names of the variables that have not been read."""
        return sorted(PREFIX + name for name in self._unused)

    def variables_with_plain_secrets(self, secrets: Mapping[str, str]) -> dict[str, str]:
        """Return all variables by their full names, with secrets as plain values.

        The given `secrets`, and the secrets that were read from files, replace both `NAME` and `NAME_FILE`.
        """
        secrets = {**self._from_files, **secrets}
        kept = {name: value for name, value in self._values.items() if name.removesuffix("_FILE") not in secrets}
        return {PREFIX + name: value for name, value in (kept | dict(secrets)).items() if value}

    def id_suffixes(self, name: str) -> list[str]:
        """Return the suffixes with which a variable is set: `_ID` for `NAME_ID`, and the empty string for `NAME`
        itself."""
        return sorted(one.removeprefix(name) for one in self._values if f"{one}_".startswith(f"{name}_"))

    def get_text(self, *names: str) -> str:
        """Return the value of the first of these variables that is set, or the empty string."""
        for name in sorted(names, key=lambda one: one not in self._given):
            if value := self._values.get(name):
                self._unused.discard(name)
                return value
        return ""

    def get_list(self, name: str, separators: str = ",") -> list[str]:
        """Return the elements of a variable that contains a list."""
        return [one.strip() for one in re.split(f"[{separators}]", self.get_text(name)) if one.strip()]

    def get_bool(self, *names: str) -> bool | None:
        """Return whether a boolean variable is on, or None if it is absent."""
        if (text := self.get_text(*names)) and parse_on_off_value(text) is None:
            raise Refused("BadConfig", f"{PREFIX}{names[0]} is {text!r}; it must be on or off")
        return parse_on_off_value(text)

    def get_secret(self, *names: str) -> str:
        """Return the value of a secret variable. The file in `NAME_FILE` takes precedence over `NAME`.

        A relative path may refer to a Docker secret.
        """
        for name in names:
            if (file := self.get_text(f"{name}_FILE")) and (value := self._read_secret_file(name, file)):
                self._from_files[name] = value
                return value
            if value := self.get_text(name):
                return value
        return ""

    def _read_secret_file(self, name: str, file: str) -> str:
        """Read the secret in the file that `NAME_FILE` specifies.

        MinIO ignores a missing or empty file. Trilith does so only if `NAME` itself is set, so that a default is never
        used by accident.
        """
        path, has_value = (
            _DOCKER_SECRETS_DIRECTORY / file if (_DOCKER_SECRETS_DIRECTORY / file).exists() else Path(file),
            name in self._values,
        )
        if _is_missing(path) and (has_value or file in _IMAGE_DEFAULT_FILES):
            self._unused.add(f"{name}_FILE")
            return ""
        if not (value := read_secret(path)) and not has_value:
            raise Refused("BadConfig", f"{PREFIX}{name}_FILE refers to the empty file {file}")
        return value


def parse_on_off_value(text: str) -> bool | None:
    """Parse a boolean value such as `on` or `off`. Returns None if the text is not recognized."""
    return _BOOLEAN_VALUES.get(text.lower())


def read_docker_secret(name: str) -> str:
    """Return the value of a Docker secret, or the empty string if there is none. Raises OSError if its file cannot be
    read."""
    if not os.path.exists(file := _DOCKER_SECRETS_DIRECTORY / name):
        return ""
    if not (value := read_secret(file)):
        raise Refused("BadConfig", f"the Docker secret {file} is empty")
    return value


def _minio_variables(variables: Mapping[str, str]) -> dict[str, str]:
    found = {name.removeprefix(PREFIX): value.strip() for name, value in variables.items() if name.startswith(PREFIX)}
    for name, value in found.items():
        if value != value.encode(errors="replace").decode():
            raise Refused("BadConfig", f"{PREFIX}{name} is not UTF-8")
    return {name: value for name, value in found.items() if value}


def _is_missing(file: Path) -> bool:
    """Return whether a file does not exist. Raises OSError if that cannot be determined, as in another user's
    directory."""
    try:
        file.stat()
    except FileNotFoundError:
        return True
    return False


def _parse_env_file(file: Path) -> tuple[dict[str, str], set[str]]:
    """Return the variables of a file, and the names of those whose entire value is one quoted string."""
    found, quoted = {}, set[str]()
    for number, line in enumerate(map(str.strip, read_text(file).splitlines()), 1):
        if not line or line.startswith("#"):
            continue
        if match := _ASSIGNMENT.fullmatch(line):
            found[match[1]] = match[3]
            (quoted.add if match[2] and match[2] not in match[3] else quoted.discard)(match[1])
        else:
            raise Refused("BadConfig", f"line {number} of {file} does not have the form NAME=VALUE")
    return found, quoted
