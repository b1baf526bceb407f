"""The profiles of `trilith login`. Each has the URLs of a cluster, a key, and optionally a CA certificate.

`$XDG_CONFIG_HOME/trilith/profiles/` has `NAME.json` and `NAME.pem` for each profile. The file `default` has the
name of the default profile.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import click
import msgspec

from api.client.names import is_valid_file_name
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.text import decode_json

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,199}")


class Profile(msgspec.Struct, frozen=True, omit_defaults=True):
    """A saved login: the URLs of the object port, and a key.

    Without `operator_endpoints`, each command discovers the operator port. `has_authority` is set if the profile has
    its own CA certificate.
    """

    endpoints: Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]
    access_key: str
    secret_key: str
    session_token: str = ""
    operator_endpoints: tuple[str, ...] = ()
    has_authority: bool = False

    def __repr__(self) -> str:
        return f"Profile({self.endpoints!r}, {self.access_key!r}, [hidden])"


def profile_names() -> list[str]:
    """Return the names of all profiles."""
    return sorted(file.stem for file in _profiles_folder().glob("*.json") if _NAME.fullmatch(file.stem))


def profile_name_from_option() -> str:
    """Return the profile name given with `trilith --profile NAME`, or the empty string."""
    context = click.get_current_context(silent=True)
    return "" if context is None else context.find_root().params.get("profile") or ""


def requested_profile_name() -> str:
    """Return the profile name that --profile or TRILITH_PROFILE selects, or the empty string."""
    return profile_name_from_option() or os.environ.get("TRILITH_PROFILE", "")


def default_profile_name() -> str:
    """Return the name of the default profile, for commands that specify no cluster, or the empty string."""
    with suppress(OSError, RuntimeError):  # a service account may have no home folder
        return (_profiles_folder() / "default").read_text("ascii", "replace").strip()
    return ""


def set_default_profile(name: str) -> None:
    """Make a profile the default. Raises Refused (BadName, NoProfile) if it cannot be read."""
    read(name)
    write_file(_profiles_folder() / "default", f"{name}\n".encode())


def read(name: str) -> Profile:
    """Read a profile. Raises Refused (BadName) for an invalid name, and Refused (NoProfile) if missing or damaged."""
    try:
        return decode_json(profile_file(name).read_bytes(), Profile)
    except FileNotFoundError:
        raise _missing_profile_error(name) from None
    except ValueError:  # do not show the parser's error text, which may quote the secret key
        raise Refused(
            "NoProfile", f"{profile_file(name)} is damaged; run `trilith login URL --name {name}` to recreate it"
        ) from None


def save(name: str, profile: Profile, ca_certificate: bytes) -> None:
    """Add or replace a profile. `ca_certificate` is a PEM CA certificate, or empty to use the system's CAs.

    Raises Refused (BadName) for an invalid name.
    """
    _profiles_folder().mkdir(mode=0o700, parents=True, exist_ok=True)  # on Windows, only this mode protects the files
    if ca_certificate:
        write_file(ca_file(name), ca_certificate)
    document = msgspec.json.encode(msgspec.structs.replace(profile, has_authority=bool(ca_certificate)))
    write_file(profile_file(name), msgspec.json.format(document) + b"\n", 0o600)


def remove(name: str) -> None:
    """Delete a profile. If it was the default, there is no default afterwards.

    Raises Refused (BadName) for an invalid name, and Refused (NoProfile) if it does not exist.
    """
    if not profile_file(name).exists():
        raise _missing_profile_error(name)
    if default_profile_name() == name:
        (_profiles_folder() / "default").unlink()
    profile_file(name).unlink()
    ca_file(name).unlink(missing_ok=True)


def profile_file(name: str) -> Path:
    """Return the path of a profile's JSON file. Raises Refused (BadName) for an invalid name."""
    if not _NAME.fullmatch(name):
        raise Refused(
            "BadName", f"{name!r} is not a valid profile name; use letters, digits, dots, hyphens and underscores"
        )
    file = _profiles_folder() / f"{name}.json"
    if not is_valid_file_name(file.name) or (file.exists() and name not in profile_names()):
        raise Refused(
            "BadName", f"this system treats {name!r} as the name of a device or of another profile; use another name"
        )
    return file


def ca_file(name: str) -> Path:
    """Return the path of a profile's CA certificate, which may not exist."""
    return profile_file(name).with_suffix(".pem")


def _missing_profile_error(name: str) -> Refused:
    others = (
        f"the profiles are: {', '.join(found)}"
        if (found := profile_names())
        else "`trilith login URL` creates a profile"
    )
    return Refused("NoProfile", f"there is no profile {name!r}; {others}")


def _profiles_folder() -> Path:
    base = os.environ.get("XDG_CONFIG_HOME", "")  # the XDG specification says to ignore relative paths
    return (Path(base) if os.path.isabs(base) else Path.home() / ".config") / "trilith" / "profiles"
