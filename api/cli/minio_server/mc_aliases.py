"""Helpers for the `mc` commands: resolve aliases and ALIAS/BUCKET/KEY arguments. The script `cluster/image/mc` stores
the aliases."""

import os
import re
import ssl
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import click

from api.cli.commands import LISTED_COMMANDS, LazyCommand
from api.cli.grammar import load_command
from api.client.endpoint import ConnectionSettings, existing_cluster_directory, require_endpoint, validate_keys
from api.migration.minio.server.settings import root_key_from_environment
from api.operator.minio.config.variables import MinioVariables
from cluster.config import FILE_NAME, load
from cluster.errors import Refused
from cluster.identity import Credentials, read_credentials

INSECURE_META_KEY = "mc --insecure"
"""The key under which click's `Context.meta` stores the value of --insecure."""

_HOST_VARIABLE = re.compile(r"(https?://)([^:]+):(.+)@([^@]+)")


class RemotePath(NamedTuple):
    """A parsed `ALIAS/BUCKET/KEY` argument, with the endpoint and credentials of the alias."""

    access: ConnectionSettings
    bucket: str
    key: str

    def __str__(self) -> str:
        return f"s3://{self.bucket}/{self.key}"

    @property
    def folder(self) -> str:
        return f"{str(self).removesuffix('/')}/"

    @property
    def bucket_without_key(self) -> str:
        if self.key or not self.bucket:
            raise click.UsageError("this command takes ALIAS/BUCKET")
        return self.bucket


def _resolve_alias(alias: str) -> ConnectionSettings | None:
    """Return the endpoint and credentials of an alias, or None if the alias is unknown.

    As in Bitnami's image, the alias `local` is predefined with the container's root key.
    """
    file = Path(os.environ.get("MC_CONFIG_DIR", ""), f"{alias}.alias")
    if found := _HOST_VARIABLE.fullmatch(os.environ.get(f"MC_HOST_{alias}", "")):
        url, user, password = found[1] + found[4], found[2], found[3]
    elif f"MC_HOST_{alias}" in os.environ:
        raise Refused("NoKeys", f"MC_HOST_{alias} must be like http://ACCESS_KEY:SECRET_KEY@HOST:PORT")
    elif file.is_file():
        url, user, password = file.read_text().split("\n")[:3]
    elif alias == "local":
        key = root_key_from_environment(MinioVariables(os.environ)) or _stored_root_key()
        url, user, password = "http://localhost:9000", key.access_key, key.secret_key
    else:
        return None
    given = ConnectionSettings(
        require_endpoint(url), user, password, os.environ.get("MC_CA_FILE") or None, confirmed=False
    )
    access = validate_keys(given, f"the alias {alias}")
    if click.get_current_context().meta[INSECURE_META_KEY] and (parts := urlsplit(url)).scheme == "https":
        shown = ssl.get_server_certificate((parts.hostname or "", parts.port or 443), timeout=30)
        return replace(access, certificate=ssl.PEM_cert_to_DER_cert(shown))
    return access


def _stored_root_key() -> Credentials:
    config = load(existing_cluster_directory(None) / FILE_NAME)
    return read_credentials(config.path(config.identity.credentials))


def parse_remote_or_local_path(text: str) -> RemotePath | str:
    """Parse an argument as ALIAS/BUCKET/KEY if it starts with a known alias, and otherwise as a local path."""
    alias, bucket, key = (*text.split("/", 2), "", "")[:3]
    return RemotePath(access, bucket, key) if (access := _resolve_alias(alias)) else os.path.join(".", text)


def parse_remote_path(text: str) -> RemotePath:
    """Parse an ALIAS/BUCKET/KEY argument. Raises Refused (NoProfile) if the alias is unknown."""
    if isinstance(location := parse_remote_or_local_path(text), str):
        raise Refused("NoProfile", f"there is no alias {text.partition('/')[0]!r}; `mc alias set` adds one")
    return location


def run_trilith_command(name: str, *words: object, on: tuple[RemotePath | str, ...]) -> None:
    """Run a `trilith` command with the credentials of the `mc` alias that the paths in `on` refer to. They must all use
    the same alias."""
    if len(accesses := {location.access for location in on if isinstance(location, RemotePath)}) != 1:
        raise click.UsageError("this command needs exactly one known alias; `mc alias set` adds one")
    command = load_command(entry.source) if isinstance(entry := LISTED_COMMANDS[name], LazyCommand) else entry
    parent, arguments = click.get_current_context(), [str(word) for word in words if word]
    with command.make_context(name, arguments, parent, obj=accesses.pop()) as context:
        command.invoke(context)


class McGroup(click.Group):
    """A command group for `mc` that lists the supported commands when given an unsupported one. `ls` and `rm` are
    aliases of `list` and `remove`."""

    group_class = type

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command:
        name = cmd_name if cmd_name in self.commands else {"ls": "list", "rm": "remove"}.get(cmd_name, cmd_name)
        if (command := super().get_command(ctx, name)) is None:
            advice = "use `trilith`, or MinIO's own client"
            ctx.fail(f"the mc in this image does not support {cmd_name!r}, only {', '.join(self.commands)}; {advice}")
        return command


target_argument = click.argument("target", type=parse_remote_path)
targets_argument = click.argument("targets", type=parse_remote_path, nargs=-1, required=True)
