"""Writes the generated part of the pages in docs/reference: `make reference`, or `python -m tests.reference [PAGE]...`.

Each page has one generated part, between `BEGIN` and `END`. The text around it is written by hand. The descriptions
come from the code: help texts, docstrings, and the help of the metrics. `tests/test_reference.py` fails if a page is
stale.
"""

import ast
import inspect
import json
import re
import sys
import textwrap
from collections import Counter, defaultdict
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from itertools import pairwise
from pathlib import Path
from typing import get_args

import click
import msgspec
import trio

import pytest_trilith
import trilith
from api.cli.commands import HELP_SECTIONS
from api.cli.main import main
from api.protocols.iam.protocol import responses as iam_errors
from api.protocols.rest import errors as rest_errors
from api.protocols.s3.protocol import errors as s3_errors
from api.protocols.s3.protocol import operations
from cluster.config import Config
from cluster.errors import Corrupt, OutcomeUnknown, Refused, Unavailable
from cluster.exit_codes import CommandExit, RoleExit
from cluster.limits import GIB, KIB, MIB, RENAMED_SETTINGS
from cluster.local.common_settings import COMMON_SETTINGS
from tests.api.operator.all_metrics import cluster_families, edge_families
from tests.s3_coverage import parameters_of

ROOT = Path(__file__).parents[1]
PRODUCT = ("api", "chunkd", "cluster", "metaraft", "trilith")
FOLDER = ROOT / "docs" / "reference"
BEGIN = "<!-- `make reference` generates the following from the code. -->"
END = "<!-- End of the generated part. -->"

SHARED_OPTION_USES_MIN = 20
"""An option that so many commands have, with the same help, is described only once."""

SIGNATURE_WIDTH = 90

CHOICES_IN_CELL_MAX = 8
"""If an option has more possible values than this, they are listed below the table."""

ERROR_CALLS = {
    "refused": (
        r"(?:[Rr]efused|Risk|_refuse_if_used|self._rule_error)\("
        r'|Failed\(\s*"refused",|translate_refusal\(\s*"\w+",'
    ),
    "unavailable": r'(?:Unavailable|Rejected|Overloaded)\(|Failed\(\s*"unavailable",',
    "outcome unknown": r"OutcomeUnknown\(",
    "corrupt": r"Corrupt\(",
}
"""For each kind of error, a pattern of what stands in front of an error's code in the source."""

INTERNAL_SETTINGS = ("format", "cluster_id", "founding_level", "founders", "takeover", "base", "ambiguous_durations")
"""The fields of `Config` that only Trilith sets."""

S3_GROUPS = {
    "properties": operations._METADATA,
    "digests": operations._DIGESTS,
    "conditions": operations._CONDITIONS,
    "copy-source": operations._SOURCE,
    "document-errors": operations._DOCUMENT_ERRORS,
    "property-errors": operations._METADATA_ERRORS,
    "version-errors": operations._VERSION_ERRORS,
}
"""Headers and errors that many S3 operations share. The page lists each group once."""


def commands():
    root = click.Context(main, info_name="trilith")
    tops = {name: list(contexts(root, name)) for section in HELP_SECTIONS.values() for name in section}
    uses = Counter(row for top in tops.values() for context in top for row in options(context))
    frequent = [row for row, count in uses.most_common() if count >= SHARED_OPTION_USES_MIN]
    shared = sorted(dict(reversed(frequent)).items())  # for each option, the help that most commands give it
    yield "## Shared options"
    yield "The first two options stand before the command. Each command below says which of the others it accepts."
    yield table(("option", "meaning"), [*options(root), *shared])
    for title, section in HELP_SECTIONS.items():
        yield f"## {title}"
        summaries = {name: escaped(tops[name][0].command.get_short_help_str(200)) for name in section}
        yield table(("command", "task"), [(f"[`{name}`](#trilith-{name})", text) for name, text in summaries.items()])
        for context in (context for name in section for context in tops[name]):
            command, rows = context.command, options(context)
            yield f"{'###' if context.parent is root else '####'} {context.command_path}"
            if not isinstance(command, click.Group):
                yield f"`{context.command_path} {' '.join(command.collect_usage_pieces(context))}`"
            yield from paragraphs(command.help)
            yield table(("option", "meaning"), [row for row in rows if row not in shared])
            for name, values in long_choices(context).items():
                yield item(f"Values of `{name}`", quoted(values)).removeprefix("* ")
            yield item("Shared options", ", ".join(row[0] for row in rows if row in shared)).removeprefix("* ")
            yield from paragraphs(command.epilog)


def contexts(parent, name):
    """Yield the context of a command, and those of all commands below it."""
    yield (context := click.Context(parent.command.get_command(parent, name), parent, name))
    for verb in context.command.list_commands(context) if isinstance(context.command, click.Group) else ():
        yield from contexts(context, verb)


def options(context):
    records = (one.get_help_record(context) for one in context.command.params if isinstance(one, click.Option))
    long = {f"[{'|'.join(values)}]" for values in long_choices(context).values()}
    return [
        (f"`{' '.join('NAME' if word in long else word for word in flags.split(' '))}`", escaped(text))
        for flags, text in filter(None, records)
    ]


def long_choices(context):
    """The possible values of each option that has too many of them for a table cell."""
    return {
        one.opts[-1]: [*map(str, one.type.choices)]
        for one in context.command.params
        if isinstance(one, click.Option) and not one.hidden and isinstance(one.type, click.Choice)
        if len(one.type.choices) > CHOICES_IN_CELL_MAX and not one.metavar
    }


def settings():
    fields = [field for field in msgspec.structs.fields(Config) if field.name not in INTERNAL_SETTINGS]
    kinds = {field.name: next(iter(get_args(field.type)), field.type) for field in fields}
    sections = [field for field in fields if issubclass(kinds[field.name], msgspec.Struct)]
    yield "## Top-level keys"
    yield settings_table(Config, [field for field in fields if field not in sections], "")
    for field in sections:
        kind = kinds[field.name]
        yield f"## `[{field.name}]`" if kind is field.type else f"## `[[{field.name}]]`"
        yield from paragraphs(kind.__doc__)
        yield settings_table(kind, msgspec.structs.fields(kind), f"{field.name}.")
    yield "## Old key names"
    yield "Trilith still accepts these older names. A file must not contain both the old and the current name of a key."
    renamed = [(f"`{old}`", f"`{new}`") for names in RENAMED_SETTINGS.values() for old, new in names.items()]
    yield table(("old name", "current name"), renamed)


def settings_table(kind, fields, section):
    """The table of some fields of a section. Raises KeyError for a setting without a description."""
    meanings = field_docstrings(kind)
    for key, setting in COMMON_SETTINGS.items():
        if key == section + (name := key.rpartition(".")[2]):
            meanings[name] = f"{setting.meaning[0].upper()}{setting.meaning[1:]}."
    rows = [(f"`{field.name}`", default_of(field, section), escaped(meanings[field.name])) for field in fields]
    return table(("key", "default", "meaning"), rows)


def field_docstrings(kind):
    """The docstring of each field of a class that has one."""
    body = syntax_tree(kind).body
    pairs = pairwise(body)
    return {a.target.id: b.value.value for a, b in pairs if isinstance(a, ast.AnnAssign) and isinstance(b, ast.Expr)}


def default_of(field, section):
    """The default of a setting, in the unit that the setting's name gives."""
    name, value = field.name, field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    if value is msgspec.NODEFAULT:
        return "required"
    if value in (None, "", (), {}):
        common = COMMON_SETTINGS.get(section + name)
        return common.unset if common else "automatic" if value is None else "none"
    if isinstance(value, bool | str | tuple):
        return f"`{json.dumps(value)}`"
    if "_bytes" in name and value:
        units, per = {"GiB": GIB, "MiB": MIB, "KiB": KIB}, "/s" * ("_per_s" in name)
        return next(f"{value // size:,} {unit}{per}" for unit, size in units.items() if value % size == 0)
    if name.endswith("_s") and value:
        unit, size = next(((u, s) for u, s in (("d", 86400), ("h", 3600), ("min", 60)) if value % s == 0), ("s", 1))
        return f"{value / size:g} {unit}"
    return f"{value:,g}"


def metrics():
    of_cluster = trio.run(cluster_families)
    of_edge = {name: family for name, family in edge_families().items() if name not in of_cluster}
    for title, found in (("a cluster", of_cluster), ("an edge", of_edge)):
        yield f"### Metrics of {title}"
        rows = [
            (f"`{name}`", one.type, quoted(one._labelnames), escaped(one.documentation)) for name, one in found.items()
        ]
        yield table(("metric", "type", "labels", "meaning"), sorted(rows))


def errors():
    yield "## Kinds of errors"
    rows = [
        (one.kind.replace("_", " "), rest_errors.KIND_STATUS[one.kind], f"`{s3_code}`", escaped(one.__doc__))
        for one in (Refused, Unavailable, OutcomeUnknown, Corrupt)
        for s3_code in [s3_errors.s3_error_code(one("", ""))]
    ]
    yield "The status and the S3 code in this table apply to each error that has no status of its own below."
    yield table(("kind", "status", "S3 code", "meaning"), rows)
    yield "## Codes of the REST API and the commands"
    yield "These codes have a status of their own in the REST API and the operator API:"
    yield codes_by_value(rest_errors.STATUS)
    yield "All other codes have the status of their kind. Some occur only in a command, a log or another API."
    others = {kind: sorted(codes - rest_errors.STATUS.keys()) for kind, codes in codes_in_source().items()}
    yield "\n".join(item(kind, quoted(codes)) for kind, codes in others.items())
    for title, statuses, names in (
        ("S3 API", s3_errors.STATUS, s3_errors.S3_CODES),
        ("IAM and STS APIs", iam_errors._STATUS, iam_errors._CODES),
    ):
        yield from (f"## Codes of the {title}", "Clients get only these codes:", codes_by_value(statuses))
        yield "They see some of Trilith's codes under the name that AWS has for them:"
        yield codes_by_value({code: f"`{name}`" for code, name in names.items()})
    yield "## Exit codes"
    for subject, codes in (("the `trilith` command", CommandExit), ("a process of the cluster", RoleExit)):
        comments = dict(re.findall(r"= (\d+)  # (?:EX_\w+: )?(.+)", inspect.getsource(codes)))
        yield table((f"exit code of {subject}", "meaning"), [(code, comments[str(code)]) for code in sorted(codes)])


def codes_by_value(mapping):
    groups = defaultdict(list)
    for code, value in sorted(mapping.items()):
        groups[value].append(code)
    return "\n".join(item(value, quoted(codes)) for value, codes in sorted(groups.items()))


def codes_in_source():
    """The error codes by kind, from the calls in `ERROR_CALLS` that have a literal or a constant as the code."""
    source = "".join(file.read_text("utf-8") for top in PRODUCT for file in (ROOT / top).rglob("*.py"))
    constants = defaultdict(set)
    for name, code in re.findall(r'^([A-Z_]+) = "([A-Z][a-z]\w+)"', source, re.MULTILINE):
        constants[name].add(code)
    codes = {kind: set() for kind in ERROR_CALLS}
    for kind, call in ERROR_CALLS.items():
        for code, name in re.findall(rf'(?:{call})\s*(?:"([A-Z][\w.]+)"|([A-Z_]+)\b)', source):
            codes[kind] |= {code} if code else constants[name]
    return codes


def s3_operations():
    def with_support(support):
        return [each for each in operations.OPERATIONS if each.support == support]

    yield "## Operations"
    yield f"Trilith implements {len(with_support('full'))} operations. A name in italics stands for a group:"
    yield "\n".join(item(f"*{group}*", quoted(names)) for group, names in S3_GROUPS.items())
    for each in with_support("full"):
        yield f"### {each.name}"
        lists = {"Parameters": parameters_of(each), "Headers": each.understood, "Errors": each.errors}
        yield "\n".join(item(title, grouped(names)) for title, names in lists.items() if names)
    yield "## Configurations that cannot be set"
    yield "These operations respond as Amazon S3 does for a bucket or an object without that configuration."
    responses = [(each.name, each.none or "nothing to remove: 204") for each in with_support("none configured")]
    yield table(("operation", "response"), responses)
    yield "## Not implemented"
    yield "These operations are refused with 501 `NotImplemented`."
    yield "\n".join(f"* {each.name}" for each in with_support("not implemented"))


def python():
    names = [name for name in trilith.__all__ if name not in ("__version__", "main")]
    for name in sorted(names, key=python_order):
        yield f"## trilith.{name}"
        value = getattr(trilith, name)
        yield from python_class(value) if inspect.isclass(value) else python_alias(value)
    yield "## Fixtures of pytest"
    for name in ("trilith_store", "trilith_server"):
        yield from (f"### {name}", inspect.getdoc(getattr(pytest_trilith, name)))


def python_order(name):
    """The client comes first, followed by the other classes with methods, the values, and the errors."""
    value = getattr(trilith, name)
    is_class = inspect.isclass(value)
    return name != "Client", is_class and issubclass(value, Exception), not (is_class and methods_of(value)), name


def methods_of(kind):
    """The public methods of a class by name. A method replaces its overloads, which stand before it."""
    methods = {one.name: one for one in syntax_tree(kind).body if isinstance(one, ast.FunctionDef)}
    return {name: one for name, one in methods.items() if name[0] != "_" and name != "to_wire"}  # that one is for RPC


def python_class(kind):
    node, texts = syntax_tree(kind), field_docstrings(kind)
    if issubclass(kind, Exception):
        yield f"A subclass of {quoted(base.__name__ for base in kind.__bases__)}."
    elif node.name == "Client":  # users construct no other class with arguments
        yield signature(node.name, syntax_tree(kind.__init__))
    yield ast.get_docstring(node)
    types = {one.target.id: ast.unparse(one.annotation) for one in node.body if isinstance(one, ast.AnnAssign)}
    yield "\n".join(
        f"* `{name}: {text}`" + (f" {escaped(texts[name])}" if name in texts else "")
        for name, text in types.items()
        if name[0] != "_"
    )
    for name, method in methods_of(kind).items():
        yield from (f"### {node.name}.{name}", signature(name, method), ast.get_docstring(method))


def python_alias(alias):
    body = ast.parse(inspect.getsource(sys.modules[alias.__module__])).body
    for node, following in pairwise(body):
        if isinstance(node, ast.TypeAlias) and node.name.id == alias.__name__:
            yield from (f"```python\n{ast.unparse(node)}\n```", following.value.value)


def syntax_tree(value):
    return ast.parse(textwrap.dedent(inspect.getsource(value))).body[0]


def signature(name, function):
    """A function's signature as its source writes it, with one parameter on each line if it is long."""
    parameters = re.sub(r"^(self|cls)(, |$)", "", ast.unparse(function.args))
    parameters = re.sub(r"(: [^=:]+)=", r"\1 = ", parameters)
    result = f" -> {ast.unparse(function.returns)}" * (function.name != "__init__")
    if "property" in map(ast.unparse, function.decorator_list):
        return f"```python\n{name}: {ast.unparse(function.returns)}\n```"
    if len(name + parameters + result) > SIGNATURE_WIDTH:
        parameters = "".join(f"\n    {one}," for one in re.split(r", (?=[*/]|\w+:)", parameters)) + "\n"
    return f"```python\n{name}({parameters}){result}\n```"


def grouped(names):
    text = quoted(names)
    for group, members in S3_GROUPS.items():
        text = text.replace(quoted(members), f"*{group}*")
    return text


def quoted(names):
    return ", ".join(f"`{name}`" for name in names)


def item(title, text):
    return text and textwrap.fill(f"* {title}: {text}", 120, subsequent_indent="  ", break_on_hyphens=False)


def table(head, rows):
    """A Markdown table, or nothing if it has no rows. A `|` in a code span becomes a slash, because GitHub needs it
    escaped and the website would show that escape."""
    lines = [head, ["---"] * len(head), *rows] if rows else []
    return "\n".join(f"| {' | '.join(str(cell).replace('|', '/') for cell in line)} |" for line in lines)


def paragraphs(text):
    """Yield the paragraphs of a help text as Markdown. As in click, one that begins with \\b keeps its line breaks."""
    for one in inspect.cleandoc(text or "").split("\n\n"):
        yield f"```text{one[1:]}\n```" if one.startswith("\b") else escaped(one)


def escaped(text):
    """Put a text on one line, and escape its Markdown characters outside `code` spans."""
    special = r"(`[^`]*`)|[\\*<&|]|^[#>]|\](?=[(\[])|(?<!\w)_|_(?!\w)"
    return re.sub(special, lambda found: found[1] or f"&#{ord(found[0])};", " ".join(text.split()))


PAGES = {page.__name__.replace("_", "-"): page for page in (commands, settings, metrics, errors, s3_operations, python)}


def current_text(name):
    """The text that a page must have."""
    head, _, rest = (FOLDER / f"{name}.md").read_text("utf-8").partition(BEGIN)
    return head + "\n\n".join([BEGIN, *filter(None, PAGES[name]()), END]) + rest.rpartition(END)[2]


if __name__ == "__main__":
    for page in sys.argv[1:] or PAGES:
        with redirect_stdout(StringIO()), redirect_stderr(StringIO()):  # the log of the cluster that has the metrics
            (FOLDER / f"{page}.md").write_text(current_text(page), "utf-8")
