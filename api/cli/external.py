"""Commands implemented by other packages, which `cluster` may not import: their module replaces this process.

As a child process it would not get a Ctrl-C alone, and could not clean up before `trilith` ends.
"""

import importlib
import importlib.util
import os
import sys
from typing import Any

import click


class External(click.Command):
    """A command that runs `python -m module` with the arguments `first` and then its own."""

    def __init__(self, name: str, summary: str, module: str, *first: str) -> None:
        super().__init__(
            name,
            help=summary,
            context_settings={"ignore_unknown_options": True, "help_option_names": []},
            add_help_option=False,
            params=[click.Argument(["arguments"], nargs=-1, type=click.UNPROCESSED)],
            callback=self._execute,
        )
        self._module = module
        self._first = first

    def _execute(self, arguments: tuple[str, ...]) -> None:
        os.execv(sys.executable, [sys.executable, "-P", "-m", self._module, *self._first, *arguments])  # noqa: S606 - ourselves

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        """The context; for completion and the manual page that of the program, which has the options."""
        if extra.get("resilient_parsing"):
            return self.program().make_context(info_name, args, parent, **extra)
        return super().make_context(info_name, args, parent, **extra)

    def program(self) -> click.Command:
        """The click command of the program, imported by its name as `python -m` does."""
        spec = importlib.util.find_spec(self._module)
        is_package = spec is not None and spec.submodule_search_locations is not None
        found = importlib.import_module(f"{self._module}.__main__" if is_package else self._module).main
        for name in self._first:
            found = found.commands[name]
        assert isinstance(found, click.Command)
        return found


def external_command(name: str, summary: str, module: str, *first: str) -> click.Command:
    """A command that runs `python -m module` with the arguments `first` and then its own."""
    return External(name, summary, module, *first)


member = external_command(
    "member", "List metadata members, replace one, or move the leader.", "api.cli.metadata.member"
)
join = external_command("join", "Make this host part of a cluster that has invited it.", "api.cli.hosts", "join")
host = external_command(
    "host", "Run this host of a cluster that its hosts form by themselves.", "api.cli.hosts", "host"
)
check = external_command(
    "check", "Compare objects, replicas and disks of the running cluster.", "api.cli.check.command"
)
level = external_command("level", "Show the feature level, or raise it after an upgrade.", "api.cli.metadata.level")
cluster_key = external_command(
    "cluster-key", "Replace the key that encrypts users' secret keys.", "api.cli.users.cluster_key"
)
