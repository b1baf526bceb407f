"""The profiles of `trilith login`: each has the URLs of a cluster, a key, and the authority of its certificate.

`$XDG_CONFIG_HOME/trilith/profiles/` has `NAME.json` and `NAME.pem` for each, and the name of the default in `default`.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import click
import msgspec

from api.client.names import is_file_name
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.text import decode_json

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,199}")


class Profile(msgspec.Struct, frozen=True, omit_defaults=True):
    """The URLs of the object port and a key. Without `operator_endpoints`, each command looks for the operator port."""

    endpoints: Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]
    access_key: str
    secret_key: str
    session_token: str = ""
    operator_endpoints: tuple[str, ...] = ()
    has_authority: bool = False

    def __repr__(self) -> str:
        return f"Profile({self.endpoints!r}, {self.access_key!r}, [hidden])"


def names() -> list[str]:
    """The names of all profiles."""
    return sorted(file.stem for file in _folder().glob("*.json") if _NAME.fullmatch(file.stem))


def by_option() -> str:
    """The name in `trilith --profile NAME`, or an empty string."""
    context = click.get_current_context(silent=True)
    return "" if context is None else context.find_root().params.get("profile") or ""


def requested() -> str:
    """The name that --profile or TRILITH_PROFILE gives, or an empty string."""
    return by_option() or os.environ.get("TRILITH_PROFILE", "")


def default() -> str:
    """The name of the profile for commands that name no cluster, or an empty string."""
    with suppress(OSError, RuntimeError):  # a service's account may have no home
        return (_folder() / "default").read_text("ascii", "replace").strip()
    return ""


def set_default(name: str) -> None:
    """Make a profile the default. Raises as `read`."""
    read(name)
    write_file(_folder() / "default", f"{name}\n".encode())


def read(name: str) -> Profile:
    """The profile of this name. Raises Refused (BadName, NoProfile)."""
    try:
        return decode_json(file_of(name).read_bytes(), Profile)
    except FileNotFoundError:
        raise _missing(name) from None
    except ValueError:  # the error's text may quote the secret
        raise Refused("NoProfile", f"{file_of(name)} is damaged; `trilith login URL --name {name}` renews it") from None


def save(name: str, profile: Profile, authority: bytes) -> None:
    """Add or replace a profile. `authority` is PEM, or empty for the system's authorities. Raises Refused (BadName)."""
    _folder().mkdir(mode=0o700, parents=True, exist_ok=True)  # on Windows, only this mode protects the files
    if authority:
        write_file(authority_file(name), authority)
    document = msgspec.json.encode(msgspec.structs.replace(profile, has_authority=bool(authority)))
    write_file(file_of(name), msgspec.json.format(document) + b"\n", 0o600)


def remove(name: str) -> None:
    """Delete a profile. No other profile becomes the default in its place. Raises Refused (BadName, NoProfile)."""
    if not file_of(name).exists():
        raise _missing(name)
    if default() == name:
        (_folder() / "default").unlink()
    file_of(name).unlink()
    authority_file(name).unlink(missing_ok=True)


def file_of(name: str) -> Path:
    """The file with the URLs and the key. Raises Refused (BadName)."""
    if not _NAME.fullmatch(name):
        raise Refused("BadName", f"{name!r} cannot name a profile; use letters, digits, dots, hyphens and underscores")
    file = _folder() / f"{name}.json"
    if not is_file_name(file.name) or (file.exists() and name not in names()):
        raise Refused("BadName", f"this system takes {name!r} for a device or for another profile; use another name")
    return file


def authority_file(name: str) -> Path:
    """The file with the authority, if the profile has one."""
    return file_of(name).with_suffix(".pem")


def _missing(name: str) -> Refused:
    others = f"there are: {', '.join(found)}" if (found := names()) else "`trilith login URL` makes one"
    return Refused("NoProfile", f"there is no profile {name!r}; {others}")


def _folder() -> Path:
    base = os.environ.get("XDG_CONFIG_HOME", "")  # the specification ignores relative paths
    return (Path(base) if os.path.isabs(base) else Path.home() / ".config") / "trilith" / "profiles"
