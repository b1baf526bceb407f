"""Click extensions: command groups with lazily imported subcommands, and hidden aliases for renamed commands and
options."""

import importlib
from collections.abc import Mapping
from typing import Any

import click

SHORT_VERBS = {"ls": "list", "rm": "remove"}
_SYNONYMS = SHORT_VERBS | {"create": "add", "delete": "remove"}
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
    * `old_names` maps the hidden old names of verbs to their current names.
    * `unlisted` has commands that work here, but that the help lists elsewhere.
    """

    def __init__(
        self,
        *args: Any,
        synonyms: Mapping[str, str] = _SYNONYMS,
        sources: Mapping[str, str] = {},
        old_names: Mapping[str, str] = {},
        unlisted: Mapping[str, click.Command] = {},
        **others: Any,
    ) -> None:
        super().__init__(*args, **others)
        self._sources = sources
        aliases = {**synonyms, **old_names}
        self._synonyms = {name: old_names.get(verb, verb) for name, verb in aliases.items() if name not in sources}
        self._unlisted = unlisted

    def hidden_names(self) -> list[str]:
        """Return the aliases and hidden commands that the group may accept but does not list in its help."""
        return [*self._synonyms, *self._unlisted]

    def list_commands(self, _ctx: click.Context) -> list[str]:
        """Return the names of the subcommands: the common ones first, then the others in definition order."""
        verbs = [*self.commands, *self._sources]
        return [verb for verb in _FIRST_VERBS if verb in verbs] + [verb for verb in verbs if verb not in _FIRST_VERBS]

    def get_command(self, _ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the subcommand with this name or alias, and import it if necessary. Return None if there is none."""
        verb = self._synonyms.get(cmd_name, cmd_name)
        if verb in self._sources:
            return load_command(self._sources[verb])
        return self.commands.get(verb) or self._unlisted.get(verb)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of subcommands with their complete summaries, which click would truncate to one line."""
        with formatter.section("Commands"):
            formatter.write_dl(
                [
                    (verb, command.get_short_help_str(_SUMMARY_LENGTH_MAX))
                    for verb, command in self._visible_commands(ctx)
                ]
            )

    def _visible_commands(self, ctx: click.Context) -> list[tuple[str, click.Command]]:
        found = ((verb, self.get_command(ctx, verb)) for verb in self.list_commands(ctx))
        return [(verb, command) for verb, command in found if command is not None and not command.hidden]

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the subcommand for `args`. For an unknown name, raise NoSuchCommand with a list of the valid
        subcommands."""
        try:
            return super().resolve_command(ctx, args)
        except click.exceptions.NoSuchCommand as error:
            verbs = ", ".join(verb for verb, _ in self._visible_commands(ctx))
            message = f"No such command {error.command_name!r}. The commands of `{ctx.command_path}` are: {verbs}."
            raise click.exceptions.NoSuchCommand(error.command_name, message, ctx=ctx) from None


def command_variant(base: click.Command, text: str, *parameters: str | click.Parameter, **fixed: Any) -> click.Command:
    """Return a new command that invokes `base`, but has its own help `text` and its own `parameters`.

    A string in `parameters` selects the parameter of `base` with that name. The options --dir, --endpoint and --json
    are always inherited. The other parameters of `base` get the `fixed` values, or else their defaults.
    """
    own = {parameter.name: parameter for parameter in base.params}
    chosen = [own[each] if isinstance(each, str) else each for each in parameters]
    chosen += [each for each in base.params if each.opts[0] in ("--dir", "--endpoint", "--json")]

    def run(**given: Any) -> None:
        click.get_current_context().invoke(base, **given, **fixed)

    return click.Command(base.name, callback=run, params=chosen, help=text)


class RenamedOption(click.Option):
    """An option that also accepts its previous name as a hidden alias. Help, completion and errors show only the
    current name."""

    def __init__(self, *args: Any, old_name: str, **others: Any) -> None:
        super().__init__(*args, **others)
        self.old_name = old_name

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        """Register both the current and the previous name with the parser."""
        listed, self.opts = self.opts, [*self.opts, self.old_name]
        try:
            super().add_to_parser(parser, ctx)
        finally:
            self.opts = listed
