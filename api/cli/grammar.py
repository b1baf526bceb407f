"""The grammar of the command line: groups of verbs, and previous names that work without being listed."""

import importlib
from collections.abc import Mapping
from typing import Any

import click

_SYNONYMS = {"ls": "list", "rm": "remove"}
_FIRST_VERBS = ("list", "show", "add", "set", "remove")
_SENTENCE_MAX = 200


def load(source: str) -> click.Command:
    """Import the command MODULE:NAME. A module that begins with a dot is in `api.cli`."""
    module, _, name = source.partition(":")
    found = getattr(importlib.import_module(module, "api.cli"), name)
    assert isinstance(found, click.Command)
    return found


class Verbs(click.Group):
    """A group such as `trilith user`. It lists the common verbs first, and accepts `ls` and `rm` for `list` and
    `remove`.

    `sources` has additional verbs, as arguments of `load`; each is imported only when it is needed. `former` maps
    unlisted names of verbs to the listed ones. `unlisted` has commands that are listed elsewhere.
    """

    def __init__(
        self,
        *args: Any,
        sources: Mapping[str, str] = {},
        former: Mapping[str, str] = {},
        unlisted: Mapping[str, click.Command] = {},
        **others: Any,
    ) -> None:
        super().__init__(*args, **others)
        self._sources = sources
        self._synonyms = {name: verb for name, verb in {**_SYNONYMS, **former}.items() if name not in sources}
        self._unlisted = unlisted

    def other_names(self) -> list[str]:
        """The names that may work although they are not listed."""
        return [*self._synonyms, *self._unlisted]

    def list_commands(self, _ctx: click.Context) -> list[str]:
        """The verbs: the common ones, then the others in the order of their definition."""
        verbs = [*self.commands, *self._sources]
        return [verb for verb in _FIRST_VERBS if verb in verbs] + [verb for verb in verbs if verb not in _FIRST_VERBS]

    def get_command(self, _ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command of a verb."""
        verb = self._synonyms.get(cmd_name, cmd_name)
        if verb in self._sources:
            return load(self._sources[verb])
        return self.commands.get(verb) or self._unlisted.get(verb)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the verbs, each with a whole sentence: click would cut it at the end of the line."""
        with formatter.section("Commands"):
            formatter.write_dl(
                [(verb, command.get_short_help_str(_SENTENCE_MAX)) for verb, command in self._listed(ctx)]
            )

    def _listed(self, ctx: click.Context) -> list[tuple[str, click.Command]]:
        found = ((verb, self.get_command(ctx, verb)) for verb in self.list_commands(ctx))
        return [(verb, command) for verb, command in found if command is not None and not command.hidden]

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command. Raises NoSuchCommand, which names the verbs."""
        try:
            return super().resolve_command(ctx, args)
        except click.exceptions.NoSuchCommand as error:
            verbs = ", ".join(verb for verb, _ in self._listed(ctx))
            message = f"No such command {error.command_name!r}. The commands of `{ctx.command_path}` are: {verbs}."
            raise click.exceptions.NoSuchCommand(error.command_name, message, ctx=ctx) from None


def variant(base: click.Command, text: str, *parameters: str | click.Parameter, **fixed: Any) -> click.Command:
    """Another spelling of `base`, with the help `text`.

    It has these `parameters`, of which a string names one of `base`, and the options of `base` that select the cluster
    and JSON. The other parameters of `base` have the `fixed` values, or else their defaults.
    """
    own = {parameter.name: parameter for parameter in base.params}
    chosen = [own[each] if isinstance(each, str) else each for each in parameters]
    chosen += [each for each in base.params if each.opts[0] in ("--dir", "--endpoint", "--json")]

    def run(**given: Any) -> None:
        click.get_current_context().invoke(base, **given, **fixed)

    return click.Command(base.name, callback=run, params=chosen, help=text)


class Renamed(click.Option):
    """An option that also accepts its previous name. Help, completion and errors show only the present name."""

    def __init__(self, *args: Any, formerly: str, **others: Any) -> None:
        super().__init__(*args, **others)
        self.formerly = formerly

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        """Enter both names."""
        listed, self.opts = self.opts, [*self.opts, self.formerly]
        try:
            super().add_to_parser(parser, ctx)
        finally:
            self.opts = listed
