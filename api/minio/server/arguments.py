"""The options of `minio server` as Go reads them, and its YAML file."""

import re
from pathlib import Path

import click
import msgspec

from api.cli.output import say
from cluster.errors import Refused
from cluster.typed_files import read_text

_FLAGS = ("quiet", "json", "anonymous", "log-compress", "compat", "no-compat")
"""Skipped without a word, also with a value such as `=true`."""

_NOT_USED = (
    *("ftp", "sftp", "listeners", "memlimit", "crossdomain-xml", "dns-cache-ttl", "max-idle-conns-per-host"),
    *("shutdown-timeout", "idle-timeout", "read-header-timeout", "conn-user-timeout", "send-buf-size", "recv-buf-size"),
    *("conn-read-deadline", "conn-write-deadline", "conn-client-read-deadline", "conn-client-write-deadline"),
    *("log-dir", "log-size", "log-prefix"),
)
_OPTION = re.compile(r"--?([SC]|[a-z][a-z-]+)(?:=(.*))?")


class ServerCommand(click.Command):
    """Takes each option with one dash or two, and skips MinIO's options that have no effect here."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        kept, unused, words = list[str](), list[str](), iter(args)
        for word in words:
            name, value = found.groups() if (found := _OPTION.fullmatch(word)) else ("", None)
            if not name:
                kept += [word, *words] if word == "--" else [word]
            elif name in _NOT_USED:
                unused.append(f"--{name}")
                if value is None:
                    next(words, None)
            elif name not in _FLAGS:
                kept += [f"--{name}" if len(name) > 1 else f"-{name}", *([] if value is None else [value])]
        if unused and not ctx.resilient_parsing:
            say(f"these options are not used: {', '.join(dict.fromkeys(unused))}")
        return super().parse_args(ctx, kept)


class _Pool(msgspec.Struct):
    args: list[str]


class ServerFile(msgspec.Struct, rename="kebab"):
    """The file of `--config`, in version 1 or 2."""

    address: str = ""
    console_address: str = ""
    certs_dir: str = ""
    user: str = msgspec.field(default="", name="rootUser")
    password: str = msgspec.field(default="", name="rootPassword")
    pools: list[list[str] | _Pool] = []
    options: dict[str, object] | str = ""

    @property
    def folders(self) -> list[str]:
        return [word for pool in self.pools for word in (pool.args if isinstance(pool, _Pool) else pool)]

    def __repr__(self) -> str:
        return "ServerFile([hidden])"


def read_server_file(file: Path) -> ServerFile:
    """Raises Refused (BadConfig), which quotes nothing of the file, and OSError."""
    import yaml  # type: ignore[import-untyped, unused-ignore]  # other servers would keep it in memory

    try:
        found = msgspec.convert(yaml.load(read_text(file), yaml.BaseLoader), ServerFile)  # noqa: S506 - only text
    except (yaml.YAMLError, RecursionError):
        raise Refused("BadConfig", f"{file} is not YAML") from None
    except msgspec.ValidationError as error:
        raise Refused("BadConfig", f"{file}: {error}") from None
    if not found.folders:
        raise Refused("BadConfig", f"{file} has no pools")
    if found.options:
        say(f"the options for FTP and SFTP in {file} are not used")
    return found
