"""`trilith tag` and `trilith cors`: tags, and which web sites may use a bucket from a browser.

The commands send and parse the XML documents of the settings that only the S3 API offers.
"""

import io
import time
from typing import Any
from urllib.parse import urlsplit
from xml.etree import ElementTree as ET

import click
import msgspec

from api.cli.grammar import Verbs
from api.cli.options import BUCKET, TEXT, NamedCluster, read_document, uses_object_port, version_option
from api.cli.output import print_json
from api.cli.shell.names import complete_bucket, complete_file, complete_name
from api.client import names
from api.client.endpoint import Access, find
from api.client.http import Client
from api.client.names import Name
from api.client.presigned import presigned_link
from api.client.progress import shown
from cluster.errors import Corrupt, Refused, suppress_refused
from cluster.text import decode_json, in_utf_8, plural

_version = version_option("Of this version, not the current one.")

_EXPIRES_S = 900  # long enough for a client whose clock is some minutes behind


@click.group(cls=Verbs)
def tag() -> None:
    """Show, set and remove the tags of objects and buckets."""


def _tagged(name: str, version: str | None) -> names.Name:
    return names.parse(name) if version is None else names.with_key(name, version)


@tag.command("show")
@click.argument("name", metavar="BUCKET[/KEY]", shell_complete=complete_name)
@_version
@uses_object_port
def show_tags(name: str, version: str | None, cluster: NamedCluster, as_json: bool) -> None:
    """Print the tags of an object or a bucket, one KEY=VALUE a line."""
    tags: dict[str, str] = {}
    with suppress_refused("NoSuchTagSet"):  # the error for a bucket without tags
        document = _request(find(*cluster), "GET", _tagged(name, version), "tagging")
        for element in _parse_xml(document).iter("Tag"):
            tags[element.findtext("Key", "")] = element.findtext("Value", "")
    if as_json:
        print_json({"name": name, "tags": tags})
        return
    for key, value in tags.items():
        click.echo(shown(f"{key}={value}"))


@tag.command("set")
@click.argument("name", metavar="BUCKET[/KEY]", shell_complete=complete_name)
@click.argument("tags", metavar="KEY=VALUE...", type=TEXT, nargs=-1, required=True)
@_version
@uses_object_port
def set_tags(name: str, tags: tuple[str, ...], version: str | None, cluster: NamedCluster, as_json: bool) -> None:
    """Replace all tags of an object or a bucket."""
    pairs = [each.partition("=") for each in tags]
    if wrong := [key for key, equals, _ in pairs if not (key and equals)]:
        raise click.UsageError(f"{wrong[0]!r} is not KEY=VALUE")
    root = ET.Element("Tagging")
    tag_set = ET.SubElement(root, "TagSet")
    for key, _, value in pairs:
        element = ET.SubElement(tag_set, "Tag")
        ET.SubElement(element, "Key").text = key
        ET.SubElement(element, "Value").text = value
    _request(find(*cluster), "PUT", _tagged(name, version), "tagging", ET.tostring(root))
    given = {key: value for key, _, value in pairs}
    print_json({"name": name, "tags": given}) if as_json else click.echo(
        f"set {plural(len(pairs), 'tag')} of {shown(name)}"
    )


@tag.command("remove")
@click.argument("name", metavar="BUCKET[/KEY]", shell_complete=complete_name)
@_version
@uses_object_port
def remove_tags(name: str, version: str | None, cluster: NamedCluster, as_json: bool) -> None:
    """Remove all tags of an object or a bucket."""
    _request(find(*cluster), "DELETE", _tagged(name, version), "tagging")
    print_json({"name": name, "tags": {}}) if as_json else click.echo(f"removed the tags of {shown(name)}")


@click.group(cls=Verbs)
def cors() -> None:
    """Show, set and remove the CORS rules of a bucket.

    They say which web sites may use it from a browser.
    """


class _Rule(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, rename="pascal"):
    """A rule in the JSON of the AWS CLI and console."""

    allowed_methods: list[str]
    allowed_origins: list[str]
    allowed_headers: list[str] = []
    expose_headers: list[str] = []
    max_age_seconds: int | None = None
    id: str | None = msgspec.field(default=None, name="ID")


class _Rules(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON of `aws s3api get-bucket-cors`. The console of AWS writes only the list."""

    rules: list[_Rule] = msgspec.field(name="CORSRules")


_ELEMENTS = {
    "ID": "ID",
    "AllowedMethods": "AllowedMethod",
    "AllowedOrigins": "AllowedOrigin",
    "AllowedHeaders": "AllowedHeader",
    "ExposeHeaders": "ExposeHeader",
    "MaxAgeSeconds": "MaxAgeSeconds",
}
"""The XML element of each field in JSON."""


@cors.command("set")
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@click.argument("file", shell_complete=complete_file)
@uses_object_port
def set_cors(bucket: str, file: str, cluster: NamedCluster, as_json: bool) -> None:
    """Make FILE (or standard input, -) the CORS rules of BUCKET: JSON as for the AWS CLI, or XML."""
    text = in_utf_8(read_document(file, "CORS rules"))
    document = text if text.lstrip().startswith(b"<") else _to_xml(text, file)
    _request(find(*cluster), "PUT", names.Name(bucket, ""), "cors", document)
    print_json({"bucket": bucket, "set": True}) if as_json else click.echo(f"set the CORS rules of {shown(bucket)}")


def _to_xml(text: bytes, file: str) -> bytes:
    """The XML of a configuration in JSON. Raises Refused (MalformedCors)."""
    try:
        rules = decode_json(text, list[_Rule]) if text.lstrip().startswith(b"[") else decode_json(text, _Rules).rules
    except ValueError as error:
        raise Refused(
            "MalformedCors", f"{file} is neither XML nor the JSON of `aws s3api put-bucket-cors`: {error}"
        ) from error
    root = ET.Element("CORSConfiguration")
    for rule in rules:
        element = ET.SubElement(root, "CORSRule")
        for name, value in msgspec.to_builtins(rule).items():
            for each in value if isinstance(value, list) else [value]:
                ET.SubElement(element, _ELEMENTS[name]).text = str(each)
    return ET.tostring(root)


@cors.command("show")
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@uses_object_port
def show_cors(bucket: str, cluster: NamedCluster, as_json: bool) -> None:
    """Print the CORS rules of BUCKET as JSON, which `set` accepts."""
    del as_json  # it is JSON anyway
    document = _request(find(*cluster), "GET", names.Name(bucket, ""), "cors")
    print_json({"CORSRules": [_rule(element) for element in _parse_xml(document).iter("CORSRule")]})


def _rule(element: ET.Element) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, child in _ELEMENTS.items():
        values = [each.text or "" for each in element.findall(child)]
        if values:
            found[name] = values if name.endswith("s") and name != "MaxAgeSeconds" else values[0]
    return found | ({"MaxAgeSeconds": int(found["MaxAgeSeconds"])} if "MaxAgeSeconds" in found else {})


@cors.command("remove")
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@uses_object_port
def remove_cors(bucket: str, cluster: NamedCluster, as_json: bool) -> None:
    """Remove the CORS rules of BUCKET."""
    _request(find(*cluster), "DELETE", names.Name(bucket, ""), "cors")
    print_json({"bucket": bucket, "removed": True}) if as_json else click.echo(
        f"removed the CORS rules of {shown(bucket)}"
    )


def _request(access: Access, method: str, name: Name, setting: str, document: bytes | None = None) -> bytes:
    """Send a request for a setting (`cors`, `tagging`) of a bucket or an object. Returns the body of the response."""
    link = urlsplit(presigned_link(access, method, name, _EXPIRES_S, time.time(), setting=setting))
    with Client(access) as client:
        return client.call(
            method,
            f"{link.path}?{link.query}",
            body=None if document is None else lambda: io.BytesIO(document),
            size=None if document is None else len(document),
            presigned=True,
        ).body()


def _parse_xml(document: bytes) -> ET.Element:
    """The root of a document of the server, without its namespace. Raises Corrupt (BadAnswer)."""
    try:
        root = ET.fromstring(document)  # noqa: S314 - from the cluster, and expat limits the expansion of entities
    except ET.ParseError as error:
        raise Corrupt("BadAnswer", f"the response of the server cannot be decoded: {error}") from error
    for element in root.iter():
        element.tag = element.tag.rpartition("}")[2]
    return root
