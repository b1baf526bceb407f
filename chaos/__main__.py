"""`trilith chaos`: fault injection, simulation and benchmarks."""

from collections.abc import Sequence
from importlib.util import find_spec

import click

from api.cli.grammar import CommandGroup
from chaos import fault_commands, fuzz_commands, sim_commands
from chaos.bench.scaling_command import scaling
lazy from chaos import bench_commands

# The wheel omits the benchmarks for developers (pyproject.toml).
_BENCHMARKS = (scaling, *(bench_commands.COMMANDS if find_spec("chaos.bench_commands") else ()))


def _group(name: str, commands: Sequence[click.Command], text: str) -> CommandGroup:
    return CommandGroup(name, commands=commands, help=text)


_GROUPS = (
    _group("inject", fault_commands.COMMANDS, "Inject faults into real processes under load, and print JSON."),
    _group("simulate", sim_commands.COMMANDS, "Simulate the product or a part of it in virtual time, with faults."),
    _group("measure", _BENCHMARKS, "Run benchmarks."),
)


@click.group(
    cls=CommandGroup,
    commands=[fault_commands.run_demo, *_GROUPS, fuzz_commands.fuzz],
    context_settings={"help_option_names": ["-h", "--help"]},
)
def main() -> None:
    """Inject faults, simulate the cluster, and run benchmarks.

    Start with `trilith chaos demo`. Commands that need a cluster create their own, and stop it at the end.
    """


if __name__ == "__main__":
    main()
