"""`trilith website`: publishes a folder as the website of a bucket."""

from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click

from api.cli.objects.exclusions import Exclusions
from api.cli.objects.sync import SyncOptions, SyncResult, sync_to_bucket
from api.cli.options import BUCKET, TEXT, SelectedCluster, uses_object_port
from api.cli.output import print_json, print_message, progress_meter
from api.cli.shell.names import complete_bucket
from api.client.endpoint import find_connection_settings
from api.client.progress import escape_for_terminal
from api.core.operations.settings.website import Website, validate_website
from api.protocols.rest.websites_schema import WebsiteReport
from cluster.errors import Refused, suppress_refused
from trilith._client.http import HttpClient, decode
from trilith._client.names import Name
from trilith._client.paths import bucket_path

_INDEX, _ERROR = "index.html", "404.html"


class _HiddenFiles(Exclusions):
    """Excludes the files and folders whose names begin with a dot, such as `.env` and `.git`, but not `.well-known`
    (RFC 8615). `found` collects the excluded names."""

    def __init__(self) -> None:
        super().__init__([".*"])
        self.found: set[str] = set()

    def matches(self, path: str) -> bool:
        hidden = [name for name in path.split("/") if name.startswith(".") and name != ".well-known"]
        self.found.update(hidden[:1])
        return bool(hidden)


@click.command()
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@click.argument(
    "folder", metavar="[DIR]", type=click.Path(exists=True, file_okay=False, path_type=Path), required=False
)
@click.option("--index", type=TEXT, metavar="NAME", help=f"The index page of each folder (default: {_INDEX}).")
@click.option("--error", type=TEXT, metavar="KEY", help=f"The error page (default: {_ERROR}, if DIR has it).")
@click.option("--delete", is_flag=True, help="Delete the objects that DIR does not have.")
@click.option("--public", is_flag=True, help="Publish the bucket even if it already has private objects.")
@click.option("--off", is_flag=True, help="Stop serving the website, and make its objects private again.")
@uses_object_port
def website(
    bucket: str,
    folder: Path | None,
    index: str | None,
    error: str | None,
    delete: bool,
    public: bool,
    off: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Publish a folder as a website, or show the website of BUCKET.

    With DIR, the command creates the bucket if necessary, and uploads the new and changed files, except hidden ones
    such as .env. Everybody can then read the objects of the bucket, but nobody can list them.
    """
    changes = folder is not None or index is not None or error is not None or public
    if off and (changes or delete):
        raise click.UsageError("--off cannot be combined with DIR or other options")
    if delete and folder is None:
        raise click.UsageError("--delete needs DIR")
    access, path, result = find_connection_settings(*cluster), f"{bucket_path(bucket)}/website", SyncResult()
    hidden = _HiddenFiles()
    with HttpClient(access) as client:
        if changes:
            exists, current = _fetch_website(client, bucket)
            wanted = _build_website_config(current, folder, index, error)
            if not exists and folder is not None:
                client.call("PUT", bucket_path(bucket)).body()
            if folder is not None or public:
                _open_bucket(client, bucket, current or wanted, confirmed=public)
            if folder is not None:
                with progress_meter(quiet=as_json) as progress:
                    sync_to_bucket(
                        access,
                        client,
                        folder,
                        Name(bucket, ""),
                        SyncOptions(False, delete, False, excluded=hidden),
                        result,
                        progress,
                    )
            client.send_json("PUT", path, wanted).body()
        report = decode(client.call("DELETE" if off else "GET", path), WebsiteReport)
    if hidden.found:
        names = escape_for_terminal(", ".join(sorted(hidden.found)))
        print_message(f"hidden files were neither uploaded nor deleted: {names}")
    base = urlsplit(access.endpoint)
    urls = [f"{base.scheme}://{host}{f':{base.port}' if base.port else ''}/" for host in report.hosts]
    if as_json:
        print_json({"bucket": bucket, "website": report.website, "urls": urls if report.website else []})
    else:
        if folder is not None:
            print_message(f"{len(result.done)} changed, {result.unchanged} unchanged")
        click.echo(_describe_website(bucket, report.website, urls))
    result.skipped.exit_if_any_skipped()


def _fetch_website(client: HttpClient, bucket: str) -> tuple[bool, Website | None]:
    """Return whether the bucket exists, and its website configuration if it has one."""
    with suppress_refused("NoSuchBucket"):
        return True, decode(client.call("GET", f"{bucket_path(bucket)}/website"), WebsiteReport).website
    return False, None


def _build_website_config(
    current: Website | None, folder: Path | None, index: str | None, error: str | None
) -> Website:
    """Return the website configuration with the changes from the options. The redirect rules are kept.

    Raises Refused if the folder has no index page (NoIndexPage), or if the configuration is invalid.
    """
    current = current or Website()
    index, error = index or current.index or _INDEX, error or current.error
    if folder is not None:
        if not (folder / index).is_file():
            raise Refused("NoIndexPage", f"{folder} has no {index}; give the folder of the built site, or use --index")
        error = error or (_ERROR if (folder / _ERROR).is_file() else None)
    return validate_website(Website(index, error, current.rules))


def _open_bucket(client: HttpClient, bucket: str, website: Website, *, confirmed: bool) -> None:
    """Let everybody read the bucket. Raises Refused (BucketNotEmpty) if that would expose private objects and
    `confirmed` is not set."""
    path = bucket_path(bucket)
    found = decode(client.call("GET", f"{path}/access"), dict[str, Any])
    is_listed = found["access"] == "public-read"
    if not (confirmed or is_listed):
        if any(exposure["certain"] for exposure in found.get("still_public", ())):
            return  # the bucket's own policy or ACL already defines what is public, so leave its access unchanged
        if decode(client.call("GET", path), dict[str, Any])["objects"]:
            message = f"the bucket {bucket!r} has objects that are not public; --public lets everybody read them all"
            raise Refused("BucketNotEmpty", message)
    client.send_json("PUT", f"{path}/website", website, {"public": "true"}).body()
    if is_listed and decode(client.call("GET", f"{path}/access"), dict[str, Any])["access"] == "public-read":
        print_message(f"everybody may also list {escape_for_terminal(bucket)}, because its access mode is public-read")


def _describe_website(bucket: str, website: Website | None, urls: list[str]) -> str:
    if website is None:
        return f"{escape_for_terminal(bucket)} is not a website"
    lines = urls or ["no host name serves this website: add one to s3.websites in cluster.toml"]
    if website.redirect_all is not None:
        lines.append(f"  redirects all requests to {website.redirect_all.host}")
    else:
        lines.append(f"  index page {website.index}, error page {website.error or 'none'}")
    if website.rules:
        lines.append(f"  redirect rules {len(website.rules)}")
    return "\n".join(map(escape_for_terminal, lines))
