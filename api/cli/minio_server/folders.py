"""The folders of `trilith server`: their names on the command line, and what they have before the start."""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from pathlib import Path

from api.operations.names import invalid_bucket
from cluster.config import FILE_NAME, Config
from cluster.errors import Refused
from cluster.limits import HOST_DISKS_MAX
from cluster.local.restored import ASIDE
from cluster.local.supervisor import RUN_NAME

_RANGE = re.compile(r"\{([0-9]{1,9})\.\.\.([0-9]{1,9})\}")
_OWN = re.compile(rf"(meta|chunk)-[0-9]+(\..*)?|{ASIDE}-.*|{RUN_NAME}|lost\+found|\..*")


def expand(words: Iterable[str]) -> list[Path]:
    """The absolute folders that words such as `/data{1...4}` name. Raises Refused (BadFolder)."""
    names = islice(chain.from_iterable(map(_expand, words)), HOST_DISKS_MAX + 1)
    folders = [Path(name).resolve() for name in names]
    if len(folders) > HOST_DISKS_MAX:
        raise Refused("BadFolder", f"a host has at most {HOST_DISKS_MAX} folders")
    for folder in folders:
        if sum(map(folder.is_relative_to, folders)) > 1:
            raise Refused("BadFolder", f"{folder} is given twice, or is inside another of the folders")
    return folders


def _expand(word: str) -> Iterator[str]:
    if "://" in word:
        command = "trilith autojoin FOLDER --hosts A,B,C --secret-file FILE"
        raise Refused("BadFolder", f"`trilith server` takes folders of this host, no URLs; hosts join by `{command}`")
    if (found := _RANGE.search(word)) and int(found[1]) <= int(found[2]):
        digits = len(found[2]) if found[1].startswith("0") and found[1] != "0" else 0
        for number in range(int(found[1]), int(found[2]) + 1):
            yield from _expand(word[: found.start()] + str(number).zfill(digits) + word[found.end() :])
    elif not word or "{" in word or "}" in word:
        raise Refused("BadFolder", f"{word!r} is neither a folder nor a rising range with three dots: /data{{1...4}}")
    else:
        yield word


def check_usable(folders: Sequence[Path]) -> None:
    """Raises Refused (BadFolder) if this user cannot write to a folder, or if the cluster is not in the first one."""
    for folder in folders:
        existing = next(one for one in (folder, *folder.parents) if os.path.exists(one))
        if not os.access(existing, os.W_OK | os.X_OK):
            raise Refused(
                "BadFolder",
                f"user {os.getuid()} cannot write to {existing}: give {folder} to that user, or run as its owner "
                f'(in a compose file: user: "{existing.stat().st_uid}")',
            )
        if folder != folders[0] and (folder / FILE_NAME).exists():
            raise Refused("BadFolder", f"{folder} has the {FILE_NAME} of a cluster, so it must be the first folder")


def check_same_disks(config: Config, folders: Sequence[Path]) -> None:
    """Raises Refused (ShapeFixed) if a further folder has no disk of the cluster."""
    disks = [config.path(node.directory) for node in config.chunkd]
    for folder in folders[1:]:
        if not any(disk.is_relative_to(folder) for disk in disks):
            raise Refused(
                "ShapeFixed", f"{folder} is no disk of this host: start without it, and `trilith disk add` it"
            )


def foreign_folders(config: Config, folders: Sequence[Path]) -> tuple[list[Path], list[Path]]:
    """The subfolders that the cluster has not made: the empty ones that can become buckets, and all others."""
    nodes = [node.directory for nodes in (config.member, config.chunkd) for node in nodes]
    own = [*map(config.path, (config.run, config.identity.tls, *nodes))]
    empty, others = [], []
    for folder in folders:
        if folder in own:  # `trilith disk add` takes a whole folder
            continue
        for one in sorted(folder.glob("*/")):
            if _OWN.fullmatch(one.name) or any(path.is_relative_to(one) for path in own):
                continue
            if invalid_bucket(one.name) is None and os.access(one, os.R_OK) and not any(one.iterdir()):
                empty.append(one)
            elif one != config.path(config.audit.directory):
                others.append(one)
    return empty, others
