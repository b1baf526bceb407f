"""Builds the manual as a website: `build.py FOLDER`. A broken link or anchor fails the build.

MkDocs gets a copy of `docs`, with a page for each command from its `--help`, and with the script that draws diagrams.
The theme would otherwise load that script from another site.
"""

import inspect
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import click
import yaml

from api.cli.commands import HELP_SECTIONS
from api.cli.main import main
from tests.clients.environments import environment, node_modules

ROOT = Path(__file__).parents[2]


def build(site):
    config = (ROOT / "mkdocs.yml").read_text("utf-8")
    with tempfile.TemporaryDirectory() as folder:
        docs = shutil.copytree(ROOT / "docs", Path(folder, "docs"))
        add_assets(docs)
        settings, _, pages = config.partition("\nnav:\n")
        nav = yaml.safe_load(pages)
        nav.insert(-1, {"All commands": add_commands(docs)})
        Path(folder, "mkdocs.yml").write_text(f"{settings}\n{yaml.safe_dump({'nav': nav})}", "utf-8")
        return subprocess.call([environment("site"), "-m", "mkdocs", "build", "--site-dir", site], cwd=folder)


def add_assets(docs):
    (assets := docs / "assets").mkdir()
    mermaid = node_modules("mermaid") / "node_modules/@mermaid-js/tiny"
    shutil.copy(mermaid / "dist/mermaid.tiny.js", assets / "mermaid.js")
    shutil.copy(mermaid / "LICENSE", assets / "mermaid-LICENSE.txt")
    for file in ("api/operator/console/static/icon.svg", ".ci/site/site.css", ".ci/site/copy.js"):
        shutil.copy(ROOT / file, assets)
    for page in docs.rglob("*.md"):
        if "```mermaid" in (text := page.read_text("utf-8")):
            up = "../" * (len(page.relative_to(docs).parts) - (page.name == "README.md"))
            page.write_text(f'{text}\n<script src="{up}assets/mermaid.js"></script>\n', "utf-8")


def add_commands(docs):
    """Write the pages of the commands, and return their navigation."""
    (folder := docs / "cli").mkdir()
    root = click.Context(main, info_name="trilith")
    index = ["# All commands", *paragraphs(main.help), *options(root), *paragraphs(main.epilog)]
    nav = [{"Overview": "cli/index.md"}]
    for title, section in HELP_SECTIONS.items():
        rows = []
        for name in section:
            context = click.Context(main.get_command(root, name), root, name)
            (folder / f"{name}.md").write_text("\n\n".join(describe(context, "#")), "utf-8")
            rows.append((f"[`{name}`]({name}.md)", escaped(context.command.get_short_help_str(200))))
        index += [f"## {title}", table("command", rows)]
        nav.append({title: [f"cli/{name}.md" for name in section]})
    (folder / "index.md").write_text("\n\n".join(index), "utf-8")
    return nav


def describe(context, heading):
    """Yield the Markdown paragraphs that document a command and each of its subcommands."""
    command = context.command
    yield f"{heading} {context.command_path}"
    yield f"``` {{.text .no-copy}}\n{context.command_path} {' '.join(command.collect_usage_pieces(context))}\n```"
    yield from (*paragraphs(command.help), *options(context), *paragraphs(command.epilog))
    for verb in command.list_commands(context) if isinstance(command, click.Group) else ():
        yield from describe(click.Context(command.get_command(context, verb), context, verb), f"{heading}#")


def options(context):
    records = (one.get_help_record(context) for one in context.command.params if isinstance(one, click.Option))
    if rows := [(f"`{flags}`", escaped(text)) for flags, text in filter(None, records)]:
        yield table("option", rows)


def table(subject, rows):
    return "\n".join(f"| {left} | {right} |" for left, right in [(subject, "meaning"), ("---", "---"), *rows])


def paragraphs(text):
    """Yield the paragraphs of a help text as Markdown.

    As in click, a paragraph that begins with \\b keeps its line breaks. It gets no copy button, because its lines may
    contain remarks.
    """
    for one in inspect.cleandoc(text or "").split("\n\n"):
        yield f"``` {{.text .no-copy}}{one[1:]}\n```" if one.startswith("\b") else escaped(one)


def escaped(text):
    """Escape the Markdown characters in a help text, except within `code` spans."""
    return re.sub(r"(`[^`]*`)|[\\*_\[\]<>&|#]", lambda found: found[1] or f"&#{ord(found[0])};", " ".join(text.split()))


if __name__ == "__main__":
    sys.exit(build(Path(sys.argv[1]).absolute()))
