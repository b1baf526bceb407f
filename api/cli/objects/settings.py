"""`trilith tag` and `trilith cors`: manage tags, and the CORS rules that let web sites access a bucket from a browser.

Only the S3 API offers these settings, so the commands send and parse its XML documents.
"""

import io
import time
from typing import Any
from urllib.parse import urlsplit
from xml.etree import ElementTree as ET

import click
import msgspec

from api.cli.grammar import CommandGroup
from api.cli.options import BUCKET, TEXT, SelectedCluster, read_json_or_xml_file, uses_object_port, version_option
from api.cli.output import print_json
from api.cli.shell.names import complete_bucket, complete_file, complete_object_name
from api.client import names
from api.client.endpoint import find_connection_settings
from api.client.progress import escape_for_terminal
from cluster.errors import Corrupt, Refused, suppress_refused
from cluster.text import decode_json, plural
from trilith._client.http import HttpClient
from trilith._client.names import Name
from trilith._client.presigned import presigned_link
from trilith._client.settings import ConnectionSettings

_version_option = version_option("Use this version of the object instead of the current one.")

_LINK_LIFETIME_S = 900  # lifetime of a presigned URL; long enough for a client whose clock is some minutes behind


@click.group(cls=CommandGroup)
def tag() -> None:
    """Show, set and remove the tags of objects and buckets."""


def _parse_tag_target(name: str, version: str | None) -> names.Name:
    return names.parse_name(name) if version is None else names.parse_name_with_key(name, version)


@tag.command("show")
@click.argument("name", metavar="BUCKET[/KEY]", shell_complete=complete_object_name)
@_version_option
@uses_object_port
def show_tags(name: str, version: str | None, cluster: SelectedCluster, as_json: bool) -> None:
    """Print the tags of an object or a bucket, one KEY=VALUE per line."""
    tags: dict[str, str] = {}
    with suppress_refused("NoSuchTagSet"):  # the error for a bucket without tags
        document = _send_setting_request(
            find_connection_settings(*cluster), "GET", _parse_tag_target(name, version), "tagging"
        )
        for element in _parse_xml(document).iter("Tag"):
            tags[element.findtext("Key", "")] = element.findtext("Value", "")
    if as_json:
        print_json({"name": name, "tags": tags})
        return
    for key, value in tags.items():
        click.echo(escape_for_terminal(f"{key}={value}"))


@tag.command("set")
@click.argument("name", metavar="BUCKET[/KEY]", shell_complete=complete_object_name)
@click.argument("tags", metavar="KEY=VALUE...", type=TEXT, nargs=-1, required=True)
@_version_option
@uses_object_port
def set_tags(name: str, tags: tuple[str, ...], version: str | None, cluster: SelectedCluster, as_json: bool) -> None:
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
    _send_setting_request(
        find_connection_settings(*cluster), "PUT", _parse_tag_target(name, version), "tagging", ET.tostring(root)
    )
    given = {key: value for key, _, value in pairs}
    print_json({"name": name, "tags": given}) if as_json else click.echo(
        f"set {plural(len(pairs), 'tag')} of {escape_for_terminal(name)}"
    )


@tag.command("remove")
@click.argument("name", metavar="BUCKET[/KEY]", shell_complete=complete_object_name)
@_version_option
@uses_object_port
def remove_tags(name: str, version: str | None, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove all tags of an object or a bucket."""
    _send_setting_request(find_connection_settings(*cluster), "DELETE", _parse_tag_target(name, version), "tagging")
    print_json({"name": name, "tags": {}}) if as_json else click.echo(
        f"removed the tags of {escape_for_terminal(name)}"
    )


@click.group(cls=CommandGroup)
def cors() -> None:
    """Show, set and remove the CORS rules of a bucket.

    CORS rules specify which web sites may access the bucket from a browser.
    """


class _CorsRule(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, rename="pascal"):
    """A CORS rule, in the JSON format of the AWS CLI and console."""

    allowed_methods: list[str]
    allowed_origins: list[str]
    allowed_headers: list[str] = []
    expose_headers: list[str] = []
    max_age_seconds: int | None = None
    id: str | None = msgspec.field(default=None, name="ID")


class _CorsConfiguration(msgspec.Struct, forbid_unknown_fields=True):
    """A CORS configuration, in the JSON format of `aws s3api get-bucket-cors`. The AWS console uses the bare list of
    rules instead."""

    rules: list[_CorsRule] = msgspec.field(name="CORSRules")


_CORS_XML_ELEMENTS = {
    "ID": "ID",
    "AllowedMethods": "AllowedMethod",
    "AllowedOrigins": "AllowedOrigin",
    "AllowedHeaders": "AllowedHeader",
    "ExposeHeaders": "ExposeHeader",
    "MaxAgeSeconds": "MaxAgeSeconds",
}
"""Maps each JSON field of a CORS rule to the name of its XML element."""


@cors.command("set")
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@click.argument("file", shell_complete=complete_file)
@uses_object_port
def set_cors(bucket: str, file: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Set the CORS rules of BUCKET from FILE (or - for standard input), which contains XML or the JSON of the AWS
    CLI."""
    text = read_json_or_xml_file(file, "CORS rules")
    document = text if text.lstrip().startswith(b"<") else _cors_json_to_xml(text, file)
    _send_setting_request(find_connection_settings(*cluster), "PUT", names.Name(bucket, ""), "cors", document)
    print_json({"bucket": bucket, "set": True}) if as_json else click.echo(
        f"set the CORS rules of {escape_for_terminal(bucket)}"
    )


def _cors_json_to_xml(text: bytes, file: str) -> bytes:
    """Convert a CORS configuration from JSON to XML. Raises Refused (MalformedCors) if the JSON is invalid."""
    try:
        rules = (
            decode_json(text, list[_CorsRule])
            if text.lstrip().startswith(b"[")
            else decode_json(text, _CorsConfiguration).rules
        )
    except ValueError as error:
        raise Refused(
            "MalformedCors", f"{file} is neither XML nor the JSON of `aws s3api put-bucket-cors`: {error}"
        ) from error
    root = ET.Element("CORSConfiguration")
    for rule in rules:
        element = ET.SubElement(root, "CORSRule")
        for name, value in msgspec.to_builtins(rule).items():
            for each in value if isinstance(value, list) else [value]:
                ET.SubElement(element, _CORS_XML_ELEMENTS[name]).text = str(each)
    return ET.tostring(root)


@cors.command("show")
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@uses_object_port
def show_cors(bucket: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Print the CORS rules of BUCKET as JSON, in the format that `trilith cors set` accepts."""
    del as_json  # the output is always JSON
    document = _send_setting_request(find_connection_settings(*cluster), "GET", names.Name(bucket, ""), "cors")
    print_json({"CORSRules": [_cors_rule_from_xml(element) for element in _parse_xml(document).iter("CORSRule")]})


def _cors_rule_from_xml(element: ET.Element) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, child in _CORS_XML_ELEMENTS.items():
        values = [each.text or "" for each in element.findall(child)]
        if values:
            found[name] = values if name.endswith("s") and name != "MaxAgeSeconds" else values[0]
    return found | ({"MaxAgeSeconds": int(found["MaxAgeSeconds"])} if "MaxAgeSeconds" in found else {})


@cors.command("remove")
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@uses_object_port
def remove_cors(bucket: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove the CORS rules of BUCKET."""
    _send_setting_request(find_connection_settings(*cluster), "DELETE", names.Name(bucket, ""), "cors")
    print_json({"bucket": bucket, "removed": True}) if as_json else click.echo(
        f"removed the CORS rules of {escape_for_terminal(bucket)}"
    )


def _send_setting_request(
    access: ConnectionSettings, method: str, name: Name, setting: str, document: bytes | None = None
) -> bytes:
    """Send a request for a setting (`cors`, `tagging`) of a bucket or an object. Returns the body of the response."""
    link = urlsplit(presigned_link(access, method, name, _LINK_LIFETIME_S, time.time(), setting=setting))
    with HttpClient(access) as client:
        return client.call(
            method,
            f"{link.path}?{link.query}",
            body=None if document is None else lambda: io.BytesIO(document),
            size=None if document is None else len(document),
            presigned=True,
        ).body()


def _parse_xml(document: bytes) -> ET.Element:
    """Parse an XML response, and return its root with the namespaces removed. Raises Corrupt (BadAnswer) if it is not
    valid XML."""
    try:
        root = ET.fromstring(document)  # noqa: S314 - the XML comes from the cluster, and expat limits entity expansion
    except ET.ParseError as error:
        raise Corrupt("BadAnswer", f"the response of the server cannot be decoded: {error}") from error
    for element in root.iter():
        element.tag = element.tag.rpartition("}")[2]
    return root
