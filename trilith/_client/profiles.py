"""The profiles of `trilith login`. Each has the URLs of a cluster, a key, and optionally a CA certificate.

`$XDG_CONFIG_HOME/trilith/profiles/` has `NAME.json` and `NAME.pem` for each profile. The file `default` has the
name of the default profile.
"""

import json
import os
import re
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import msgspec

from trilith._client.names import is_valid_file_name
from trilith._client.settings import ConnectionSettings, require_endpoints, validate_keys
from trilith._errors import UNDECODABLE, Refused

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
    return sorted(file.stem for file in profiles_folder().glob("*.json") if _NAME.fullmatch(file.stem))


def default_profile_name() -> str:
    """Return the name of the default profile, for commands that specify no cluster, or the empty string."""
    with suppress(OSError, RuntimeError):  # a service account may have no home folder
        return (profiles_folder() / "default").read_text("ascii", "replace").strip()
    return ""


def read_profile(name: str) -> Profile:
    """Read a profile. Raises Refused (BadName) for an invalid name, and Refused (NoProfile) if missing or damaged."""
    try:
        raw = profile_file(name).read_bytes()
        return msgspec.json.decode(raw.decode(json.detect_encoding(raw)), type=Profile)
    except FileNotFoundError:
        raise missing_profile_error(name) from None
    except UNDECODABLE:  # do not show the parser's error text, which may quote the secret key
        raise Refused(
            "NoProfile", f"{profile_file(name)} is damaged; run `trilith login URL --name {name}` to recreate it"
        ) from None


def settings_of_profile(name: str, profile: Profile, *, operator: bool = False) -> ConnectionSettings:
    """Return a profile's connection settings. With `operator`, they use its operator endpoints if it has any."""
    first, *others = require_endpoints(",".join((operator and profile.operator_endpoints) or profile.endpoints))
    ca_path = str(ca_file(name)) if profile.has_authority else None
    access = ConnectionSettings(
        first, profile.access_key, profile.secret_key, ca_path, session_token=profile.session_token
    )
    return validate_keys(replace(access, fallbacks=tuple(others)), f"the profile {name}")


def profile_file(name: str) -> Path:
    """Return the path of a profile's JSON file. Raises Refused (BadName) for an invalid name."""
    if not _NAME.fullmatch(name):
        raise Refused(
            "BadName", f"{name!r} is not a valid profile name; use letters, digits, dots, hyphens and underscores"
        )
    file = profiles_folder() / f"{name}.json"
    if not is_valid_file_name(file.name) or (file.exists() and name not in profile_names()):
        raise Refused(
            "BadName", f"this system treats {name!r} as the name of a device or of another profile; use another name"
        )
    return file


def ca_file(name: str) -> Path:
    """Return the path of a profile's CA certificate, which may not exist."""
    return profile_file(name).with_suffix(".pem")


def missing_profile_error(name: str) -> Refused:
    others = (
        f"the profiles are: {', '.join(found)}"
        if (found := profile_names())
        else "`trilith login URL` creates a profile"
    )
    return Refused("NoProfile", f"there is no profile {name!r}; {others}")


def profiles_folder() -> Path:
    base = os.environ.get("XDG_CONFIG_HOME", "")  # the XDG specification says to ignore relative paths
    return (Path(base) if os.path.isabs(base) else Path.home() / ".config") / "trilith" / "profiles"
