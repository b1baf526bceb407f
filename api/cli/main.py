"""The command `trilith`. Its exit codes are `cluster.exit_codes.CommandExit`.

The module of a command is imported only when the command runs, so that a small command such as `ls` starts quickly.
"""

import importlib
import os
import sys
from io import TextIOWrapper
from typing import cast

import click
from click.shell_completion import CompletionItem

_MODULES = {
    **dict.fromkeys(("init", "up", "down", "service"), ".local.up"),
    "status": ".local.status",
    **dict.fromkeys(("mb", "rb", "ls", "versioning", "bucket"), ".objects.buckets"),
    **dict.fromkeys(("put", "get", "cat", "cp", "rm", "stat"), ".objects.objects"),
    **dict.fromkeys(("find", "du"), ".objects.search"),
    **dict.fromkeys(("tag", "cors"), ".objects.settings"),
    "lifecycle": ".objects.lifecycle",
    "lock": ".objects.locks",
    "thaw": ".objects.thaw",
    "notify": ".events.notify",
    "target": ".events.targets",
    "website": ".objects.website",
    "replicate": ".objects.replication",
    "sync": ".objects.sync",
    "uploads": ".objects.uploads",
    "watch": ".objects.watch",
    "user": ".users.users",
    "key": ".users.keys",
    "kms": ".users.kms",
    "policy": ".users.policies",
    "share": ".users.share",
    "cluster-key": ".users.cluster_key",
    "node": ".hosts.invite",  # this module adds `invite` to the group in `api.cli.nodes.node`
    "class": ".nodes.classes",
    "join": ".hosts.join",
    "host": ".hosts.host",
    "member": ".metadata.member",
    "level": ".metadata.level",
    "clock": ".metadata.clock",
    "snapshot": ".metadata.backup",
    "check": ".check.command",
    "import": ".importing.command",
    "metrics": ".monitoring.commands",
    "completion": ".shell.completion",
    "man": ".shell.man",
    "chaos": "chaos.__main__",  # `api` does not depend on `chaos`, and knows only this name
}
"""The module of each command. The module defines the command under the command's name, or else as `main`."""

_SUMMARIES = {
    "chaos": "Fault injection, simulation and benchmarks.",
    "check": "Compare objects, replicas and disks of the running cluster.",
    "class": "Define storage classes: sets of disks with a scheme.",
    "clock": "Show or confirm the time by which retention ends.",
    "cluster-key": "Replace the key that encrypts secret keys and named keys.",
    "host": "Run this host of a cluster that its hosts form by themselves.",
    "import": "Copy buckets and users of another S3 store.",
    "join": "Make this host part of a cluster that has invited it.",
    "level": "Show the feature level, or raise it after an upgrade.",
    "lifecycle": "Expire or move objects and old versions by rules.",
    "member": "List metadata members, replace one, or move the leader.",
    "node": "Restart single nodes; invite hosts; add and remove chunk daemons.",
    "replicate": "Replicate a bucket to another store, or show its lag.",
    "snapshot": "Back up the metadata, and restore a cluster from it.",
    "website": "Publish a folder as a website.",
}
"""The lines of `trilith --help` for the commands whose modules are slow to import."""

_OTHER_NAMES = {
    **dict.fromkeys(("delete", "remove", "del"), "rm"),
    **dict.fromkeys(("upload", "store"), "put"),
    **dict.fromkeys(("download", "fetch"), "get"),
    **dict.fromkeys(("mkdir", "make-bucket", "create-bucket"), "mb"),
    **dict.fromkeys(("mirror", "rsync"), "sync"),
    "copy": "cp",
    "restore": "thaw",
    "ilm": "lifecycle",
    "list": "ls",
    "head": "stat",
    "info": "stat",
    "start": "up",
    "run": "up",
    "stop": "down",
}
"""The names that other programs use for these commands. They are used to suggest the right command."""


class _Commands(click.Group):
    """The commands of `_MODULES`."""

    def list_commands(self, _ctx: click.Context) -> list[str]:
        return sorted(_MODULES)

    def get_command(self, _ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _MODULES:
            return None
        names = vars(importlib.import_module(_MODULES[cmd_name], "api.cli"))
        found = names.get(cmd_name.replace("-", "_")) or names["main"]
        assert isinstance(found, click.Command)
        return found

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands, without importing those that have a summary here."""
        listed = click.Group(commands=[click.Command(name, help=text) for name, text in _SUMMARIES.items()])
        for name in _MODULES.keys() - _SUMMARIES.keys():
            listed.add_command(cast(click.Command, self.get_command(ctx, name)), name)
        listed.format_commands(ctx, formatter)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem[str]]:
        """Names of commands, without importing them for their help texts."""
        found = [CompletionItem(name) for name in self.list_commands(ctx) if name.startswith(incomplete)]
        return found + click.Command.shell_complete(self, ctx, incomplete)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command. Raises NoSuchCommand with a suggestion."""
        try:
            return super().resolve_command(ctx, args)
        except click.exceptions.NoSuchCommand as error:  # click knows only the commands that are imported
            name = error.command_name
            if name in _OTHER_NAMES:
                raise click.exceptions.NoSuchCommand(
                    name, f"No such command {name!r}. Did you mean {_OTHER_NAMES[name]!r}?", ctx=ctx
                ) from None
            raise click.exceptions.NoSuchCommand(name, possibilities=self.list_commands(ctx), ctx=ctx) from None


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="trilith")
def main() -> None:
    """Trilith: an S3-compatible distributed object store that never lies.

    \b
    Exit codes: 0 done, 1 refused, 2 usage, 3 not found, 4 not authorised,
    5 unavailable (did not happen), 6 outcome unknown, 7 corrupt,
    8 incomplete.
    """
    if isinstance(sys.stdout, TextIOWrapper):  # names that the terminal's encoding lacks must not fail
        sys.stdout.reconfigure(errors="backslashreplace")


if "_TRILITH_COMPLETE" in os.environ:  # a shell completes a command line
    importlib.import_module("api.cli.shell.completion")

if __name__ == "__main__":
    main()
