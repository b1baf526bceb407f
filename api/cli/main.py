"""The entry point of the `trilith` command. The subcommands are listed in `api.cli.commands`, and the exit codes in
`cluster.exit_codes`."""

import importlib
import os
import re
import sys
from io import TextIOWrapper
from typing import Any

import click
from click.shell_completion import CompletionItem

from api.cli.commands import (
    HELP_SECTIONS,
    INTERNAL_COMMANDS,
    LISTED_COMMANDS,
    SHORT_COMMANDS,
    CommandEntry,
    LazyCommand,
)
from api.cli.grammar import load_command
lazy from api.cli.needs_shell_hint import add_hint_which_host_to_use
lazy from api.cli.suggestions import suggest_commands
lazy from api.client.terminal import exit_on_error
lazy from cluster.errors import Refused
lazy from cluster.linux import report_blocked_syscalls_as_enosys, require_linux

if sys.platform == "win32":
    lazy from api.cli.windows import prepare_console

_EPILOG = """`trilith COMMAND --help` explains a command. Subcommands also accept `ls` for `list`, `create` for `add`,
and `rm` or `delete` for `remove`. `mb` and `rb` are short for `bucket add` and `bucket remove`. Commands that print
results accept --json, and commands that can preview their changes accept --plan.

Exit codes: 0 done, 1 refused, 2 usage, 3 not found, 4 not authorised, 5 unavailable (did not happen), 6 outcome
unknown, 7 corrupt, 8 incomplete."""

_MINIO_GLOBAL_OPTIONS = ("certs-dir", "S", "config-dir", "C", "quiet", "json", "anonymous", "compat", "no-compat")


def _command_summary(entry: CommandEntry) -> str:
    return entry.summary if isinstance(entry, LazyCommand) else (entry.help or "").partition("\n")[0]


def _lacks_dir_option(error: click.UsageError, arguments: list[str]) -> bool:
    """Return whether a command that has the option --dir has refused a folder as an extra argument."""
    if error.ctx is None or not error.message.startswith("Got unexpected extra argument"):
        return False
    has_option = any("--dir" in one.opts for one in error.ctx.command.params)
    return has_option and any(one in error.message and os.path.isdir(one) for one in arguments)


def _translate_previous_release(args: list[str]) -> list[str]:
    """Return `args` with the current names, if they are a command line with which release 0.5.0 starts a host.

    After an upgrade, its running supervisor executes `up --listen=ADDRESS`, a container that is recreated may keep its
    `up --listen ::`, and its Helm chart starts a new image with `host /data/store --listen ::`.
    """
    match args:
        case ["up", *words]:
            return ["up", *(re.sub(r"^--listen(?==|$)", "--s3-listen", word) for word in words)]
        case ["host", "/data/store" as folder, "--listen", *words]:
            return ["autojoin", folder, "--s3-listen", *words]
    return args


class _RootGroup(click.Group):
    """The top-level command group. It imports each command of `api.cli.commands` only when that command is used."""

    def main(self, *args: Any, **others: Any) -> Any:
        if sys.platform == "win32":
            prepare_console()
        # On Windows, click would expand `*`, `~`, `$NAME` and `%NAME%` even inside quotes, which would change object
        # keys.
        return super().main(*args, windows_expand_args=False, **others)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, and accept MinIO's container command lines: a leading `minio`, and options before
        `server`."""
        args = args[1:] if args[:1] == ["minio"] else args
        if (
            "server" in args
            and args[0].startswith("-")
            and args[0].lstrip("-").partition("=")[0] in _MINIO_GLOBAL_OPTIONS
        ):
            args.insert(0, args.pop(args.index("server")))
        return super().parse_args(ctx, _translate_previous_release(args))

    def invoke(self, ctx: click.Context) -> object:
        report_blocked_syscalls_as_enosys()
        arguments = [*ctx.args]
        with exit_on_error():
            try:
                return super().invoke(ctx)
            except click.UsageError as error:
                if not _lacks_dir_option(error, arguments):
                    raise
                message = f"{error.message}; to name the folder of a cluster, use --dir"
                raise click.UsageError(message, error.ctx) from None
            except Refused as error:
                if error.code != "NeedsShell":
                    raise
                raise add_hint_which_host_to_use(error, [ctx.invoked_subcommand or "", *arguments]) from None

    def list_commands(self, _ctx: click.Context) -> list[str]:
        return list(LISTED_COMMANDS)

    def get_command(self, _ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name == "chaos" and sys.platform != "linux":  # the chaos modules cannot be imported on other platforms
            any_words = {"ignore_unknown_options": True, "allow_extra_args": True}
            return click.Command(cmd_name, any_words, require_linux, help=_command_summary(LISTED_COMMANDS[cmd_name]))
        entry = LISTED_COMMANDS.get(cmd_name) or SHORT_COMMANDS.get(cmd_name) or INTERNAL_COMMANDS.get(cmd_name)
        return load_command(entry.source) if isinstance(entry, LazyCommand) else entry

    def format_commands(self, _ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of commands, grouped by task, without importing them."""
        width = max(map(len, LISTED_COMMANDS))
        for title, section in HELP_SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), _command_summary(entry)) for name, entry in section.items()])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem[str]]:
        """Return the shell completions for a command name, without importing the commands."""
        names = sorted(name for name in LISTED_COMMANDS if name.startswith(incomplete))
        found = [CompletionItem(name, help=_command_summary(LISTED_COMMANDS[name])) for name in names]
        return found + click.Command.shell_complete(self, ctx, incomplete)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command for `args`. For an unknown name, raise NoSuchCommand with a suggestion."""
        try:
            return super().resolve_command(ctx, args)
        except click.exceptions.NoSuchCommand as error:  # click would suggest only commands that are already imported
            name = error.command_name
            meant = " or ".join(map(repr, suggest_commands(name)))
            advice = f"Did you mean {meant}?" if meant else "`trilith --help` lists the commands."
            raise click.exceptions.NoSuchCommand(name, f"No such command {name!r}. {advice}", ctx=ctx) from None


@click.group(cls=_RootGroup, epilog=_EPILOG, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="trilith")
@click.option("--profile", metavar="NAME", help="Use this profile, saved by `trilith login` (or TRILITH_PROFILE).")
def main(profile: str | None) -> None:
    """Trilith: an S3-compatible distributed object store that never lies.

    \b
    trilith up --detach              start a cluster in ./data
    trilith bucket add photos        create a bucket
    trilith cp cat.jpg s3://photos/  upload a file
    trilith ls photos                list the bucket
    trilith status                   check the cluster's health
    """
    # An empty --profile probably comes from an unset shell variable; the default profile could be the wrong cluster.
    if profile == "":
        raise click.UsageError("--profile needs a name")
    if isinstance(sys.stdout, TextIOWrapper):  # escapes characters that the terminal cannot encode, instead of failing
        sys.stdout.reconfigure(errors="backslashreplace")


if "_TRILITH_COMPLETE" in os.environ:  # set by the shell during tab completion
    importlib.import_module("api.cli.shell.completion")

if __name__ == "__main__":
    main(prog_name="trilith")
