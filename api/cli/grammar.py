"""A click extension: command groups with synonyms for common verbs, and lazily imported subcommands."""

import importlib
from collections.abc import Mapping
from typing import Any

import click

SYNONYMS = {"ls": "list", "rm": "remove", "create": "add", "delete": "remove"}
_FIRST_VERBS = ("list", "show", "add", "set", "remove")
_SUMMARY_LENGTH_MAX = 200


def load_command(source: str) -> click.Command:
    """Import and return the click command that `source` specifies as MODULE:NAME. A MODULE with a leading dot is
    relative to `api.cli`."""
    module, _, name = source.partition(":")
    found = getattr(importlib.import_module(module, "api.cli"), name)
    assert isinstance(found, click.Command)
    return found


class CommandGroup(click.Group):
    """A command group such as `trilith user`. The help lists the common subcommands (verbs) first.

    * `synonyms` maps other common words to verbs, such as `delete` to `remove`.
    * `sources` maps additional verbs to arguments of `load_command`. Each is imported only when it is needed.
    """

    def __init__(
        self, *args: Any, synonyms: Mapping[str, str] = SYNONYMS, sources: Mapping[str, str] = {}, **others: Any
    ) -> None:
        super().__init__(*args, **others)
        self._sources = sources
        self.synonyms = {name: verb for name, verb in synonyms.items() if name not in sources}

    def list_commands(self, _ctx: click.Context) -> list[str]:
        """Return the names of the subcommands: the common ones first, then the others in definition order."""
        verbs = [*self.commands, *self._sources]
        return [verb for verb in _FIRST_VERBS if verb in verbs] + [verb for verb in verbs if verb not in _FIRST_VERBS]

    def get_command(self, _ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the subcommand with this name or alias, and import it if necessary. Return None if there is none."""
        verb = self.synonyms.get(cmd_name, cmd_name)
        if verb in self._sources:
            return load_command(self._sources[verb])
        return self.commands.get(verb)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of subcommands with their complete summaries, which click would truncate to one line."""
        with formatter.section("Commands"):
            formatter.write_dl(
                [
                    (verb, command.get_short_help_str(_SUMMARY_LENGTH_MAX))
                    for verb, command in self._loaded_commands(ctx)
                ]
            )

    def _loaded_commands(self, ctx: click.Context) -> list[tuple[str, click.Command]]:
        found = ((verb, self.get_command(ctx, verb)) for verb in self.list_commands(ctx))
        return [(verb, command) for verb, command in found if command is not None]

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the subcommand for `args`. For an unknown name, raise NoSuchCommand with a list of the valid
        subcommands."""
        try:
            return super().resolve_command(ctx, args)
        except click.exceptions.NoSuchCommand as error:
            verbs = ", ".join(verb for verb, _ in self._loaded_commands(ctx))
            message = f"No such command {error.command_name!r}. The commands of `{ctx.command_path}` are: {verbs}."
            raise click.exceptions.NoSuchCommand(error.command_name, message, ctx=ctx) from None
