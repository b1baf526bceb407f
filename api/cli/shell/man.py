"""`trilith man`: generates the manual page from the commands and their options. Source: man(7)."""

import re
import textwrap
import time
from collections.abc import Iterator
from importlib.metadata import version

import click

CLUSTER_SELECTION_ORDER = (
    "--endpoint URL, with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or else those of the profile "
    "AWS_PROFILE",
    "--dir FOLDER: the folder of a cluster on this host, with its root key",
    "trilith --profile NAME, or else TRILITH_PROFILE: a profile of trilith login",
    "the folder TRILITH_DIR, or else ./data if it has a cluster",
    "AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, or the endpoint_url of the profile AWS_PROFILE, with the keys as for "
    "--endpoint",
    "the default profile of trilith login",
    "the cluster that you have started on this host or that a service runs, if there is only one",
)
"""The ways to select a cluster, in order of precedence (`api.client.endpoint`)."""

_WIDTH = 72


@click.command()
def man() -> None:
    """Print the manual page.

    \b
    trilith man > ~/.local/share/man/man1/trilith.1
    """
    root = click.get_current_context().find_root()
    for line in _man_page_lines(root.command):
        click.echo(line)


def _man_page_lines(root: click.Command) -> Iterator[str]:
    date = time.strftime("%Y-%m-%d", time.gmtime())
    yield f'.TH TRILITH 1 "{date}" "Trilith {version("trilith")}"'
    yield ".SH NAME"
    yield r"trilith \- S3\-compatible distributed object store"
    yield ".SH SYNOPSIS"
    yield ".B trilith"
    yield r"\fICOMMAND\fR [\fIOPTIONS\fR] [\fIARGUMENTS\fR]"
    yield ".SH DESCRIPTION"
    yield from _help_to_roff(f"{root.help}\n\n{root.epilog}")
    yield ".SH COMMANDS"
    yield from _command_group_roff_lines(click.Context(root, info_name="trilith", resilient_parsing=True))
    yield ".SH ENVIRONMENT"
    yield "A command uses the first cluster that it finds, in this order:"
    for number, choice in enumerate(CLUSTER_SELECTION_ORDER, 1):
        yield f".IP {number}. 4"
        yield from _wrap_for_roff(choice)
    yield ".PP"
    yield from _wrap_for_roff("AWS_CA_BUNDLE is a file with the CA certificates to trust for an HTTPS endpoint.")


def _command_group_roff_lines(context: click.Context) -> Iterator[str]:
    """Yield the roff lines for all commands of a group, recursively, each with its options."""
    group = context.command
    assert isinstance(group, click.Group)
    for name in group.list_commands(context):
        if name == "chaos":  # chaos is for developers, and its many options would fill pages
            yield ".SS trilith chaos"
            yield from _wrap_for_roff("Fault injection, simulation and benchmarks. See trilith chaos --help.")
            continue
        command = group.get_command(context, name)
        if command is None:
            continue
        inner = command.make_context(name, [], parent=context, resilient_parsing=True)
        if isinstance(inner.command, click.Group):
            yield from _command_group_roff_lines(inner)
        else:
            yield from _command_roff_lines(inner)


def _command_roff_lines(context: click.Context) -> Iterator[str]:
    usage = " ".join(context.command.collect_usage_pieces(context)).removeprefix("[OPTIONS]").strip()
    yield f".SS {_escape_roff(f'{context.command_path} {usage}'.strip())}"
    yield from _help_to_roff(context.command.help or "")
    for parameter in context.command.get_params(context):
        record = parameter.get_help_record(context) if isinstance(parameter, click.Option) else None
        if record is not None and "--help" not in parameter.opts:
            yield ".TP"
            yield f".B {_escape_roff(record[0])}"
            yield from _wrap_for_roff(record[1])


def _help_to_roff(text: str) -> Iterator[str]:
    """Convert a help text to roff paragraphs. As in click, a paragraph that begins with \\b keeps its line breaks."""
    for number, paragraph in enumerate(re.split(r"\n\s*\n", text.strip())):
        lines = [line.strip() for line in paragraph.splitlines()]
        if number:
            yield ".PP"
        if lines[0] == "\b":
            yield ".nf"
            yield from map(_escape_roff, lines[1:])
            yield ".fi"
        else:
            yield from _wrap_for_roff(paragraph)


def _wrap_for_roff(text: str) -> Iterator[str]:
    return map(_escape_roff, textwrap.wrap(" ".join(text.split()), _WIDTH, break_on_hyphens=False))


def _escape_roff(text: str) -> str:
    """Escape the characters that have a special meaning in roff."""
    text = text.replace("\\", r"\e").replace("-", r"\-").replace('"', r"\(dq")
    return r"\&" + text if text.startswith((".", "'")) else text
