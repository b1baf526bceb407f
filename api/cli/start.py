"""Starts the `trilith` command, and decides how it imports its modules (`cluster.imports`)."""

import atexit
import gc
import sys

from cluster.imports import import_server_core
from cluster.installed import run_like_a_command
lazy from api.cli.main import main

SERVING_COMMANDS = frozenset({"up", "server", "join", "autojoin", "edge", "chaos"})
"""The commands that run a server, in their own process or in its forks."""


def run_command() -> None:
    """Run the command of `sys.argv`, and exit."""
    # The mode must be set before click is imported, so the command line is not parsed yet. If another argument has the
    # name of such a command, as a bucket may, the command only starts more slowly.
    if SERVING_COMMANDS.intersection(sys.argv[1:]):
        import_server_core()
        main()
    else:
        # Collections during the imports and at the exit would take a fifth of the time of a short command.
        gc.set_threshold(20_000)
        atexit.register(gc.freeze)
        run_like_a_command(lambda: main())  # noqa: PLW0108 - passing `main` would import it before the mode is set
