"""`trilith server`, which accepts the command line of `minio server`. The implementation is in
`api.migration.minio.server`."""

import re
from pathlib import Path
from typing import Any

import click

from api.cli.local.host_options import apis_option, apply_option, copies_option
from api.cli.options import json_option, plan_option
from api.cli.output import print_json, print_message
from api.migration.minio.run_server import run_server
from api.migration.minio.server.arguments import ServerArguments
from cluster.linux import require_linux

_IGNORED_FLAGS = ("quiet", "json", "anonymous", "log-compress", "compat", "no-compat")
"""MinIO's flags that are silently ignored, also when they have a value such as `=true`."""

_PLAN_FLAGS = frozenset({"--plan", "--dry-run", "-n"})
"""With one of these flags, `--json` selects the format of the plan."""

_UNUSED_OPTIONS = (
    *("ftp", "sftp", "listeners", "memlimit", "crossdomain-xml", "dns-cache-ttl", "max-idle-conns-per-host"),
    *("shutdown-timeout", "idle-timeout", "read-header-timeout", "conn-user-timeout", "send-buf-size", "recv-buf-size"),
    *("conn-read-deadline", "conn-write-deadline", "conn-client-read-deadline", "conn-client-write-deadline"),
    *("log-dir", "log-size", "log-prefix"),
)

_OPTION_PATTERN = re.compile(r"--?([SC]|[a-z][a-z-]+)(?:=(.*))?")


class ServerCommand(click.Command):
    """A click command that accepts each option with one dash or two, and ignores the MinIO options that have no effect
    in Trilith."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        kept, unused, words = list[str](), list[str](), iter(args)
        for word in words:
            name, value = found.groups() if (found := _OPTION_PATTERN.fullmatch(word)) else ("", None)
            if not name:
                kept += [word, *words] if word == "--" else [word]
            elif name in _UNUSED_OPTIONS:
                unused.append(f"--{name}")
                if value is None:
                    next(words, None)
            elif name not in _IGNORED_FLAGS or (word == "--json" and not _PLAN_FLAGS.isdisjoint(args)):
                kept += [f"--{name}" if len(name) > 1 else f"-{name}", *([] if value is None else [value])]
        if unused and not ctx.resilient_parsing:
            print_message(f"these options are not used: {', '.join(dict.fromkeys(unused))}")
        return super().parse_args(ctx, kept)


@click.command(cls=ServerCommand)
@click.argument(
    "words", metavar="[FOLDER]...", nargs=-1, shell_complete=click.Path().shell_complete
)  # the folder paths are not checked here, because access to a failed drive may hang
@click.option("--address", metavar="[HOST]:PORT", help="The object port (default :9000, on all addresses).")
@click.option(
    "--console-address",
    metavar="[HOST]:PORT",
    help="The operator port, with the web console (default: a free port of 127.0.0.1).",
)
@click.option(
    "--certs-dir",
    "-S",
    type=click.Path(file_okay=False, path_type=Path),
    help="Serve HTTPS if this folder has public.crt and private.key, which may be symbolic links (default "
    "~/.minio/certs). Each subfolder may have a pair for more host names, which needs no restart. The subfolder CAs "
    "has private CAs to trust, for example for LDAP.",
)
@click.option("--config", "file", metavar="FILE", help="MinIO's YAML file with the folders and these options.")
@click.option("--config-dir", "-C", hidden=True)
@click.option("--interface", hidden=True)
@click.option(
    "--metadata-drive",
    metavar="FOLDER",
    help="Treat this one of the folders as the only SSD, if the kernel reports the wrong kind of drive.",
)
@click.option(
    "--standby",
    metavar="TOKEN",
    envvar="TRILITH_STANDBY",
    help="Follow the cluster whose `trilith standby add` has printed TOKEN (or TRILITH_STANDBY).",
)
@click.option(
    "--discard-newer",
    is_flag=True,
    help="With a new --standby token: continue even if the folders have changes that the primary lacks.",
)
@plan_option
@json_option
@apply_option
@copies_option
@apis_option
# These flags select MinIO's log format, and are ignored. Trilith always logs JSON lines without secrets to files.
@click.option("--quiet", "--anonymous", is_flag=True, hidden=True, expose_value=False)
def server(as_json: bool, **given: Any) -> None:
    """Run a cluster as a replacement for MinIO, with MinIO's arguments and environment variables, until Ctrl-C.

    \b
    MINIO_ROOT_USER=shop MINIO_ROOT_PASSWORD=long-secret trilith server ./data
    trilith server '/mnt/drive{1...4}' --console-address :9001

    Each FOLDER is one drive, so a single folder keeps one copy of each object. The server chooses the redundancy by the
    drives' sizes, and puts metadata on an SSD. --plan prints that layout, and --json applies only to it. Other
    commands accept any of the folders as --dir. At startup, the server lists each MINIO_ variable that it ignores.

    If the folders contain MinIO's data, the first start copies that data into FOLDER/.trilith, and clients get 503
    until the copy is done. MinIO's files are not changed.

    The server prints its layout at each start. For an existing server, --plan shows what additional folders would
    change, even while that server runs. For MinIO's folders, it shows the takeover.

    Each start removes other users' access to the server's files, so run commands as its user or as root, and inside its
    container. The server restores corrupt keys and settings from their other copies, and keeps the corrupt file as
    NAME.damaged. Delete that file, because it may contain a key.
    """
    require_linux()
    if (preview := run_server(ServerArguments(**given))) is not None:
        print_json(preview) if as_json else click.echo("\n".join(preview.lines))
