"""`trilith chaos`: benchmarks, fault injection and simulation."""

import click

from chaos import bench_commands, fault_commands, fuzz_commands, sim_commands


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """Run benchmarks, inject faults, and simulate the cluster.

    \b
    benchmarks        bench, minio, scaling, stalls, overload, listings, access-checks, encryption, compression,
                      notifications, copy, coding, edge, disks, repair-time, snapshots, large
    simulation        whole: the entire product; sim: the metadata; chunks: the data and the steward;
                      mutants and unguarded test the simulators
    fault injection   run: all kinds of faults together; kill, pause, net, clock, fsync, disk-full: one kind each;
                      transfers: transactions and snapshots; ledger: summarizes recorded runs
    crash recovery    crash-states
    corrupt input     fuzz requests, documents or frames

    Commands that need a cluster create their own, and stop it at the end.
    """


for command in (*bench_commands.COMMANDS, *fault_commands.COMMANDS, *sim_commands.COMMANDS, fuzz_commands.fuzz):
    main.add_command(command)


if __name__ == "__main__":
    main()
