"""`trilith report`: writes one text file for a bug report, without secrets and without object data.

* A setting's text is shown only if its section is known to have no secret. So a new secret is hidden by default.
* URLs are shortened to their host, because webhooks and presigned links have their secret in the path or the query.
* The log lines of requests are left out, and no key file is read.
"""

import json
import os
import platform
import re
import sys
import time
from collections.abc import Callable
from functools import partial
from importlib.metadata import distributions
from pathlib import Path
from typing import Any

import click
import msgspec

from api.cli.monitoring.logs import format_log_line, load_config_if_local_cluster, read_logs
from api.cli.options import SelectedCluster, dir_option, endpoint_option
from api.cli.output import print_message
from cluster.errors import TrilithError
from cluster.exit_codes import CommandExit
from cluster.local.log_search import LINES_MAX, Level, LogFilter
from cluster.machine import available_cores, memory_bytes
from cluster.text import human_bytes
from trilith import __version__

_SECTIONS_WITHOUT_SECRETS = (
    "cluster_id",
    "coded",
    "run",
    "base",
    "member",
    "chunkd",
    "api",
    "steward",
    "identity",
    "s3",
)
_URL = re.compile(r"""(://)(?:[^\s"/]*@)?([^\s"\\/?#]*)(?:[^\s"\\]*[^\s"\\:;,'`)])?""")


@click.command()
@click.argument("file", required=False, type=click.Path(dir_okay=False, allow_dash=True, path_type=Path))
@dir_option("a local cluster")
@endpoint_option()
def report(file: Path | None, directory: str | None, endpoint: str | None) -> None:
    """Write the versions, settings, status, metrics and logs of all hosts to a new FILE, or print them with `-`.

    The file contains no secrets and no object data. It does contain the names of hosts, folders, buckets and users, and
    of objects that errors mention. If a part is missing, the file says why, and the exit code is 8.
    """
    text, missing = ReportCollector(directory, endpoint).collect()
    file = file or Path(time.strftime("trilith-report-%Y%m%d-%H%M%S.txt"))
    if str(file) == "-":
        click.echo(text)
    else:
        with open(file, "x", encoding="utf-8", opener=partial(os.open, mode=0o600)) as opened:
            opened.write(text)
        click.echo(f"wrote {file}; it contains names of hosts, buckets and users, so review it before you publish it")
    for reason in missing:
        print_message(f"warning: the report lacks {reason}")
    sys.exit(CommandExit.INCOMPLETE if missing else CommandExit.OK)


class ReportCollector:
    """Collects the sections of a bug report. The constructor raises Refused (BadConfig) if the cluster does not
    exist."""

    def __init__(self, directory: str | None, endpoint: str | None) -> None:
        self._cluster = SelectedCluster(directory, endpoint)
        self._config = load_config_if_local_cluster(self._cluster)
        self._missing: list[str] = []

    def collect(self) -> tuple[str, list[str]]:
        """Return the text of the report, and a description of each part that is missing."""
        parts: dict[str, Callable[[], str]] = {
            "machine that made this report": _describe_machine,
            "settings": self._settings_section,
            "status": lambda: msgspec.json.format(self._fetch_text("/status")),
            "warnings and errors": partial(self._logs_section, "warning"),
            "last lines of the logs": partial(self._logs_section, "info"),
            "metrics": lambda: re.sub(r"(?m)^#.*\n", "", self._fetch_text("/metrics")),
        }
        sections = []
        for title, read in parts.items():
            try:
                sections.append(f"==== {title}\n{read()}\n")
            except TrilithError as error:
                self._missing.append(f"the {title}: {error.message}")
        missing = [*dict.fromkeys(self._missing)]
        head = [f"Trilith {__version__}, {time.strftime('%Y-%m-%d %H:%M:%S %z')}", *(f"lacks {one}" for one in missing)]
        return _URL.sub(r"\1\2", "\n".join([*head, "", *sections])), missing

    def _settings_section(self) -> str:
        if self._config is None:
            return "The settings are included only if the report is made on a host of the cluster."
        values = msgspec.to_builtins(self._config).items()
        return "\n".join(
            f"{name} = {json.dumps(one if name in _SECTIONS_WITHOUT_SECRETS else _redact_strings(one))}"
            for name, one in values
        )

    def _fetch_text(self, path: str) -> str:
        with self._cluster.operator() as client:
            return client.call("GET", path).body().decode()

    def _logs_section(self, level: Level) -> str:
        page = read_logs(self._cluster, LogFilter(LINES_MAX, level))
        self._missing += [f"the logs of {one}" for one in page.missing]
        return "\n".join(map(format_log_line, page.lines))


def _describe_machine() -> str:
    size = f", {available_cores():g} cores, {human_bytes(memory_bytes())}" if sys.platform == "linux" else ""
    packages = sorted(f"{one.name} {one.version}" for one in distributions())
    return f"{platform.platform()}{size}\nPython {platform.python_version()}\n{', '.join(packages)}"


def _redact_strings(value: Any) -> Any:
    """Return a setting with every non-empty string replaced by "[hidden]"."""
    if isinstance(value, dict):
        return {name: _redact_strings(one) for name, one in value.items()}
    if isinstance(value, list | tuple):
        return [*map(_redact_strings, value)]
    return "[hidden]" if value and isinstance(value, str) else value
