"""Runs one steward, which does the background work: `python -P -m api.steward --config FILE --node NAME`.

The exit codes are defined in `cluster.exit_codes.RoleExit`. If several stewards run, only one holds the lease at a
time.
"""

import argparse
import gc
import sys

import trio

from api.steward.process import run_role
from cluster.config import StewardConfig, load
from cluster.errors import Refused
from cluster.exit_codes import RoleExit
from cluster.identity import load_identity
from cluster.log import get_logger
from cluster.outside_proxy import apply_outbound_config
from cluster.process import initialize_node


def main() -> RoleExit:
    """Run the steward named on the command line, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -P -m api.steward", description="Run one steward (background worker process) of a Trilith cluster."
    )
    arguments = initialize_node("steward", parser)
    log = get_logger("steward")
    try:
        config = load(arguments.config)
        apply_outbound_config(config.outbound)
        node = config.node_named(arguments.node)
        if not isinstance(node, StewardConfig):
            raise Refused("BadConfig", f"{node.name} is not a steward; see [[steward]] in {arguments.config}")
        me = load_identity(config, node.name)
    except Refused as error:
        log.error("refused_to_start", code=error.code, reason=error.message)
        return RoleExit.CONFIG
    gc.freeze()  # exclude the long-lived startup objects from Python's garbage collector
    gc.set_threshold(20_000, 20, 50)
    try:
        return trio.run(run_role, config, node, me)
    except Exception:
        log.exception("failed")
        return RoleExit.INTERNAL


if __name__ == "__main__":
    sys.exit(main())
