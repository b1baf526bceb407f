"""The Unix users of this system, and the user of this process."""

import os
import shlex
from pathlib import Path

from cluster.linux import pwd


def chown_hint(folder: Path) -> str:
    """The command that gives a folder to this user."""
    return f"`sudo chown -R {name_of(os.geteuid())} {shlex.quote(str(folder))}`"


def account_of(uid: int) -> "pwd.struct_passwd | None":
    """The user ids in a container often have no account."""
    try:
        return pwd.getpwuid(uid)
    except KeyError:
        return None


def name_of(uid: int) -> str:
    return account.pw_name if (account := account_of(uid)) else str(uid)


def was_root() -> bool:
    """Whether root has typed this command, which acts as another user and can still use root's permissions."""
    return os.getresuid()[2] == 0 != os.geteuid()
