"""Selects, saves and removes the profiles of `trilith login` (`trilith._client.profiles`)."""

import os

import click
import msgspec

from cluster.disk import write_file
from trilith._client.profiles import (
    Profile,
    ca_file,
    default_profile_name,
    missing_profile_error,
    profile_file,
    profiles_folder,
    read_profile,
)


def profile_name_from_option() -> str:
    """Return the profile name given with `trilith --profile NAME`, or the empty string."""
    context = click.get_current_context(silent=True)
    return "" if context is None else context.find_root().params.get("profile") or ""


def requested_profile_name() -> str:
    """Return the profile name that --profile or TRILITH_PROFILE selects, or the empty string."""
    return profile_name_from_option() or os.environ.get("TRILITH_PROFILE", "")


def set_default_profile(name: str) -> None:
    """Make a profile the default. Raises Refused (BadName, NoProfile) if it cannot be read."""
    read_profile(name)
    write_file(profiles_folder() / "default", f"{name}\n".encode())


def save(name: str, profile: Profile, ca_certificate: bytes) -> None:
    """Add or replace a profile. `ca_certificate` is a PEM CA certificate, or empty to use the system's CAs.

    Raises Refused (BadName) for an invalid name.
    """
    profiles_folder().mkdir(mode=0o700, parents=True, exist_ok=True)  # on Windows, only this mode protects the files
    if ca_certificate:
        write_file(ca_file(name), ca_certificate)
    document = msgspec.json.encode(msgspec.structs.replace(profile, has_authority=bool(ca_certificate)))
    write_file(profile_file(name), msgspec.json.format(document) + b"\n", 0o600)


def remove(name: str) -> None:
    """Delete a profile. If it was the default, there is no default afterwards.

    Raises Refused (BadName) for an invalid name, and Refused (NoProfile) if it does not exist.
    """
    if not profile_file(name).exists():
        raise missing_profile_error(name)
    if default_profile_name() == name:
        (profiles_folder() / "default").unlink()
    profile_file(name).unlink()
    ca_file(name).unlink(missing_ok=True)
