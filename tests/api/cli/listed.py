"""The commands and options that the help lists."""

import functools

import click

from api.cli.main import main


@functools.cache
def listed_commands() -> dict[str, click.Command]:
    """By their words, such as `disk add`. `chaos` is left out: it is a program of its own, for developers."""
    found = {}

    def walk(group: click.Group, before: str) -> None:
        context = click.Context(group)
        for name in group.list_commands(context):
            if name != "chaos":
                found[before + name] = command = group.get_command(context, name)
                if isinstance(command, click.Group):
                    walk(command, f"{before}{name} ")

    walk(main, "")
    return found


def listed_options(command: click.Command) -> dict[str, click.Option]:
    """By each of their names."""
    options = [each for each in command.params if isinstance(each, click.Option) and not each.hidden]
    return {name: option for option in options for name in (*option.opts, *option.secondary_opts)}
