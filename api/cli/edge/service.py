"""Generates the systemd unit that runs an edge, for `trilith service --edge`."""

import shlex
from pathlib import Path

import click

from api.cli.edge.run import run
from cluster.errors import Refused
from cluster.local.systemd import edge_systemd_unit


def build_edge_unit(executable: str, folder: Path, user: str, options: str) -> str:
    """Return a systemd unit that runs `trilith edge run` with `options`. The unit omits the token, because every user
    can read unit files.

    Raises Refused if the token file (NoEdgeToken) or the folder (NoSuchDirectory) is missing, and UsageError for
    invalid options.
    """
    try:
        words = shlex.split(options)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--edge") from None
    if not all(word.isprintable() for word in words):
        raise click.BadParameter("an option contains a control character", param_hint="--edge")
    given = run.make_context("trilith edge run", [str(folder), *words]).params
    if any(given[name] and not Path(given[name]).is_absolute() for name in ("tls_cert", "tls_key", "token_file")):
        raise click.BadParameter("file paths in a systemd unit must be absolute", param_hint="--edge")
    if not folder.is_dir():
        raise Refused("NoSuchDirectory", f"{folder} does not exist; create it for the user who runs the edge")
    if not given["token_file"] and not (folder / "token").exists():
        raise Refused("NoEdgeToken", f"put the token from `trilith edge add NAME` into {folder / 'token'}")
    low_port = any(0 < (given[name] or 0) < 1024 for name in ("port", "admin_port"))
    return edge_systemd_unit(executable, str(folder), user or folder.owner(), words, low_port=low_port)
