"""The command `trilith`. Its exit codes are `cluster.exit_codes.CommandExit`.

The module of a command is imported when the command runs: storing a small object must not wait for the imports of the
supervisor.
"""

import importlib
import os
import sys
from io import TextIOWrapper

import click
from click.shell_completion import CompletionItem

from api.cli.external import external_command

_MODULES = {
    **dict.fromkeys(("init", "up", "down", "service"), "local.up"),
    "node": "nodes.node",
    "snapshot": "metadata.snapshot",
    "completion": "shell.completion",
    "man": "shell.man",
    "status": "local.status",
    "check": "external",
    "join": "external",
    "host": "external",
    "metrics": "monitoring.commands",
    "member": "external",
    "level": "external",
    "cluster-key": "external",
    "user": "users.users",
    "key": "users.keys",
    "policy": "users.policies",
    "share": "users.share",
    "uploads": "objects.uploads",
    **dict.fromkeys(("mb", "rb", "ls", "versioning", "bucket"), "objects.buckets"),
    **dict.fromkeys(("put", "get", "cat", "cp", "rm", "stat"), "objects.objects"),
    "sync": "objects.sync",
    **dict.fromkeys(("find", "du"), "objects.search"),
    **dict.fromkeys(("tag", "cors"), "objects.settings"),
}
"""The module of each command."""

_OTHER_NAMES = {
    **dict.fromkeys(("delete", "remove", "del"), "rm"),
    **dict.fromkeys(("upload", "store"), "put"),
    **dict.fromkeys(("download", "fetch"), "get"),
    **dict.fromkeys(("mkdir", "make-bucket", "create-bucket"), "mb"),
    **dict.fromkeys(("mirror", "rsync"), "sync"),
    "copy": "cp",
    "list": "ls",
    "head": "stat",
    "info": "stat",
    "start": "up",
    "run": "up",
    "stop": "down",
}
"""What other programs call our commands, for suggestions."""


class _Commands(click.Group):
    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*_MODULES, *super().list_commands(ctx)})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _MODULES:
            return super().get_command(ctx, cmd_name)
        found = getattr(importlib.import_module(f"api.cli.{_MODULES[cmd_name]}"), cmd_name.replace("-", "_"))
        assert isinstance(found, click.Command)
        return found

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

main.add_command(external_command("import", "Copy buckets and users of another S3 store.", "api.cli.importing"))
main.add_command(external_command("chaos", "Fault injection, simulation and benchmarks.", "chaos"))


if __name__ == "__main__":
    main()
