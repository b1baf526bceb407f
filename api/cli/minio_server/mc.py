"""The commands of MinIO's client that jobs run inside the server's container. `cluster/image/mc` stores the aliases.

Commands on objects run the command of `trilith` that does the same, and print its output. Any option that is not
declared here is refused.
"""

import json
import os
import re
import ssl
from dataclasses import replace
from html import escape
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import click

from api.cli.commands import LISTED, Lazy
from api.cli.grammar import load
from api.client.endpoint import Access, checked_keys, require_endpoint
from api.client.http import Response
from api.client.s3 import S3Client, path_of
from api.minio.admin.encryption import encrypt
from api.minio.config.variables import Variables
from api.minio.server.buckets import MODES, Statement, with_mode
from api.minio.server.settings import WELL_KNOWN_KEY, given_root_key
from cluster.errors import UNDECODABLE, Refused, TrilithError, suppress_refused
from cluster.typed_files import read_bytes

_HOST_VARIABLE = re.compile(r"(https?://)([^:]+):(.+)@([^@]+)")


class _Remote(NamedTuple):
    """`ALIAS/BUCKET/KEY`."""

    access: Access
    bucket: str
    key: str

    def __str__(self) -> str:
        return f"s3://{self.bucket}/{self.key}"

    @property
    def folder(self) -> str:
        return f"{str(self).removesuffix('/')}/"

    @property
    def whole_bucket(self) -> str:
        if self.key or not self.bucket:
            raise click.UsageError("this command takes ALIAS/BUCKET")
        return self.bucket


def _access(alias: str) -> Access | None:
    """The alias `local` has the root key of the container, as in Bitnami's image."""
    file = Path(os.environ.get("MC_CONFIG_DIR", ""), f"{alias}.alias")
    if found := _HOST_VARIABLE.fullmatch(os.environ.get(f"MC_HOST_{alias}", "")):
        url, user, password = found[1] + found[4], found[2], found[3]
    elif f"MC_HOST_{alias}" in os.environ:
        raise Refused("NoKeys", f"MC_HOST_{alias} must be like http://ACCESS_KEY:SECRET_KEY@HOST:PORT")
    elif file.is_file():
        url, user, password = file.read_text().split("\n")[:3]
    elif alias == "local":
        key = given_root_key(Variables(os.environ)) or WELL_KNOWN_KEY
        url, user, password = "http://localhost:9000", key.access_key, key.secret_key
    else:
        return None
    access = checked_keys(Access(require_endpoint(url), user, password, confirmed=False), f"the alias {alias}")
    if click.get_current_context().meta[__name__] and (parts := urlsplit(url)).scheme == "https":
        shown = ssl.get_server_certificate((parts.hostname or "", parts.port or 443), timeout=30)
        return replace(access, certificate=ssl.PEM_cert_to_DER_cert(shown))
    return access


def _place(text: str) -> _Remote | str:
    """A name below an alias, or else a local path."""
    alias, bucket, key = (*text.split("/", 2), "", "")[:3]
    return _Remote(access, bucket, key) if (access := _access(alias)) else os.path.join(".", text)


def _remote(text: str) -> _Remote:
    if isinstance(place := _place(text), str):
        raise Refused("NoProfile", f"there is no alias {text.partition('/')[0]!r}; `mc alias set` adds one")
    return place


def _run(name: str, *words: object, on: tuple[_Remote | str, ...]) -> None:
    """Run a command of `trilith` with the key of the alias among these places."""
    if len(accesses := {place.access for place in on if isinstance(place, _Remote)}) != 1:
        raise click.UsageError("this command needs exactly one known alias; `mc alias set` adds one")
    command = load(entry.source) if isinstance(entry := LISTED[name], Lazy) else entry
    parent, arguments = click.get_current_context(), [str(word) for word in words if word]
    with command.make_context(name, arguments, parent, obj=accesses.pop()) as context:
        command.invoke(context)


class _Few(click.Group):
    group_class = type

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command:
        if (command := super().get_command(ctx, cmd_name)) is None:
            advice = "use `trilith`, or an image of MinIO's client"
            ctx.fail(f"this image's mc lacks {cmd_name!r}, and has only {', '.join(self.commands)}; {advice}")
        return command


@click.group(cls=_Few)
@click.option("--insecure", is_flag=True, help="Accept any certificate.")
@click.version_option(package_name="trilith")
def mc(insecure: bool) -> None:
    """A few commands of MinIO's client, beside `mc alias set` and `mc ready`."""
    click.get_current_context().meta[__name__] = insecure


_target = click.argument("target", type=_remote)
_targets = click.argument("targets", type=_remote, nargs=-1, required=True)
_recursive = click.option("--recursive", "-r", is_flag=True)
_force = click.option("--force", is_flag=True)


@mc.command()
@_targets
@click.option("--ignore-existing", "-p", is_flag=True)
@click.option("--with-lock", "-l", is_flag=True)
@click.option("--with-versioning", is_flag=True)
@click.option("--region", default="us-east-1")
def mb(
    targets: tuple[_Remote, ...], ignore_existing: bool, with_lock: bool, with_versioning: bool, region: str
) -> None:
    """Make buckets, or folders in them."""
    body = "" if region == "us-east-1" else _xml("CreateBucketConfiguration", "LocationConstraint", region)
    headers = {"x-amz-bucket-object-lock-enabled": "true"} if with_lock else {}
    for target in targets:
        with S3Client(target.access) as client:
            with suppress_refused("BucketAlreadyOwnedByYou" if ignore_existing or target.key else ""):
                client.send("PUT", path_of(target.bucket), body.encode(), {}, headers).body()
                click.echo(f"made the bucket {target.bucket}")
            if target.key:
                client.send("PUT", path_of(target.bucket, f"{target.key.removesuffix('/')}/"), b"", {}).body()
        if with_versioning:
            _run("bucket", "set", target.bucket, "--versioning", on=(target,))


def _xml(outer: str, inner: str, text: str) -> str:
    return f"<{outer}><{inner}>{escape(text)}</{inner}></{outer}>"


@mc.command()
@_targets
@_force
def rb(targets: tuple[_Remote, ...], force: bool) -> None:
    """Remove buckets; with --force also their objects."""
    for target in targets:
        with suppress_refused("NoSuchBucket" if force else ""):
            _run("bucket", "remove", target.whole_bucket, force and "--recursive", on=(target,))


@mc.command()
@click.argument("verb", type=click.Choice(["enable", "suspend"]))
@_target
def version(verb: str, target: _Remote) -> None:
    """Enable or suspend versioning."""
    _run("bucket", "set", target.whole_bucket, "--versioning" if verb == "enable" else "--no-versioning", on=(target,))


@mc.group()
def anonymous() -> None:
    """Open a bucket or a prefix to everybody."""


mc.add_command(anonymous, "policy")


@anonymous.command("set")
@click.argument("mode", type=click.Choice([*MODES]))
@_target
def set_mode(mode: str, target: _Remote) -> None:
    with S3Client(target.access) as client:
        path, query, present = path_of(target.bucket), {"policy": ""}, list[Statement]()
        with suppress_refused("NoSuchBucketPolicy"):
            found = json.loads(client.call("GET", path, query=query).body())["Statement"]
            present = [found] if isinstance(found, dict) else found
        if wanted := with_mode(present, target.bucket, target.key.removesuffix("*"), mode):
            client.send("PUT", path, json.dumps({"Version": "2012-10-17", "Statement": wanted}).encode(), query).body()
        else:
            client.call("DELETE", path, query=query).body()


@anonymous.command()
@click.argument("file")
@_target
def set_json(file: str, target: _Remote) -> None:
    with S3Client(target.access) as client:
        client.send("PUT", path_of(target.whole_bucket), read_bytes(file), {"policy": ""}).body()


@mc.command()
@click.argument("sources", type=_place, nargs=-1, required=True)
@click.argument("target", type=_place)
@_recursive
def cp(sources: tuple[_Remote | str, ...], target: _Remote | str, recursive: bool) -> None:
    """Copy files and objects. A folder without a slash at its end is copied with its name."""
    into = f"{str(target).removesuffix('/')}/"
    for source in sources:
        if recursive and _is_folder(source):
            name = (source if isinstance(source, str) else source.key).rpartition("/")[2]
            below = into if name in ("", ".", "..") else f"{into}{name}/"
            _run("cp", "--recursive", source, below, on=(source, target))
        else:
            _run("cp", source, into if len(sources) > 1 or _is_folder(target) else target, on=(source, target))


def _is_folder(place: _Remote | str) -> bool:
    if isinstance(place, str):
        return os.path.isdir(place)
    with suppress_refused("AccessDenied"):
        return str(place).endswith("/") or _has_entries(place)
    return False


def _has_entries(place: _Remote | str) -> bool:
    if isinstance(place, str):
        return any(Path(place).glob("*"))
    with S3Client(place.access) as client:
        query = {"prefix": place.folder.split("/", 3)[3], "max-keys": "1"}
        return client.document(path_of(place.bucket), query).find("Contents") is not None


@mc.command()
@click.argument("source", type=_place)
@click.argument("target", type=_place)
@click.option("--overwrite", is_flag=True)
@click.option("--remove", is_flag=True)
def mirror(source: _Remote | str, target: _Remote | str, overwrite: bool, remove: bool) -> None:
    """Make TARGET equal to SOURCE."""
    if not overwrite and _has_entries(target):
        raise click.UsageError("this image's mc replaces changed files, so a target that has files needs --overwrite")
    _run("sync", source, target, remove and "--delete", on=(source, target))


@mc.command()
@_targets
@_recursive
@_force
def rm(targets: tuple[_Remote, ...], recursive: bool, force: bool) -> None:
    """Remove objects, or all that begin with a prefix."""
    if recursive and not force:
        raise click.UsageError("--recursive needs --force")
    for target in targets:
        _run("rm", target, recursive and "--recursive", on=(target,))


@mc.command()
@_target
@_recursive
def ls(target: _Remote, recursive: bool) -> None:
    """List buckets or objects."""
    name = target.bucket and (target.folder if _is_folder(target) else target)
    _run("ls", name, recursive and "--recursive", on=(target,))


@mc.command()
@_target
def stat(target: _Remote) -> None:
    """Describe a bucket or an object."""
    _run("stat", target, on=(target,)) if target.key else _run("bucket", "show", target.bucket, on=(target,))


@mc.command()
@_target
def cat(target: _Remote) -> None:
    """Print an object."""
    _run("get", target, "-", on=(target,))


@mc.command()
@_target
def pipe(target: _Remote) -> None:
    """Store standard input."""
    _run("put", "-", target, on=(target,))


class _AdminClient(S3Client):
    def error_of(self, method: str, target: str, response: Response) -> TrilithError:
        try:
            found = json.loads(response.beginning(64 * 1024))
            return Refused(found["Code"], found["Message"])
        except (*UNDECODABLE, ValueError, LookupError, TypeError):
            return super().error_of(method, target, response)


def _call(target: _Remote, route: str, body: bytes | dict[str, object] = b"", **query: str) -> bytes:
    """A call of MinIO's admin API, which takes JSON encrypted."""
    method, name = route.split()
    data = body if isinstance(body, bytes) else encrypt(target.access.secret_key, json.dumps(body).encode())
    with _AdminClient(target.access, region="") as client:
        return client.send(method, f"/minio/admin/v3/{name}", data, query).body()


@mc.group()
def admin() -> None:
    """Add users, their keys, and policies."""


@admin.command()
@_target
def info(target: _Remote) -> None:
    click.echo(_call(target, "GET info"))


users, policies, service_accounts = _Few("user"), _Few("policy"), _Few("svcacct")
admin.add_command(users)
admin.add_command(policies)
users.add_command(service_accounts)


@users.command("add")
@_target
@click.argument("name")
@click.argument("secret")
def add_user(target: _Remote, name: str, secret: str) -> None:
    _call(target, "PUT add-user", {"secretKey": secret, "status": "enabled"}, accessKey=name)


@service_accounts.command("add")
@_target
@click.argument("user")
@click.option("--access-key", required=True)
@click.option("--secret-key", required=True)
def add_key(target: _Remote, user: str, access_key: str, secret_key: str) -> None:
    _call(target, "PUT add-service-account", {"targetUser": user, "accessKey": access_key, "secretKey": secret_key})


@policies.command("create")
@_target
@click.argument("name")
@click.argument("file")
def create_policy(target: _Remote, name: str, file: str) -> None:
    _call(target, "PUT add-canned-policy", read_bytes(file), name=name)


@policies.command()
@_target
@click.argument("names", nargs=-1, required=True)
@click.option("--user", "-u", required=True)
def attach(target: _Remote, names: tuple[str, ...], user: str) -> None:
    with suppress_refused("XMinioAdminPolicyChangeAlreadyApplied"):
        _call(target, "POST idp/builtin/policy/attach", {"user": user, "policies": names})
