"""The Unix users of this system, and the user of this process."""

import os
import shlex
from pathlib import Path

from cluster.linux import pwd


def chown_hint(folder: Path) -> str:
    """Return the shell command that makes the current user the owner of a folder."""
    return f"`sudo chown -R {user_name(os.geteuid())} {shlex.quote(str(folder))}`"


def passwd_entry(uid: int) -> pwd.struct_passwd | None:
    """Return the passwd entry of a user id, or None. User ids in a container often have no entry."""
    try:
        return pwd.getpwuid(uid)
    except KeyError:
        return None


def user_name(uid: int) -> str:
    return account.pw_name if (account := passwd_entry(uid)) else str(uid)


def was_command_started_as_root() -> bool:
    """Return whether root started this command and it switched to another user, so it can regain root's permissions."""
    return os.getresuid()[2] == 0 != os.geteuid()
