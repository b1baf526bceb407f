"""The CORS configuration of a bucket in XML. `api.protocols.s3.cross_origin` applies its rules to requests.

Source: S3, 'Elements of a CORS configuration', and the API reference of PutBucketCors.
"""

import re

from api.core.operations.settings.cors import CORS, CorsRule, CorsRules
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.xml_setting import XmlSetting
from cluster.errors import Refused
from cluster.limits import KIB

RULES_MAX = 100
CONFIGURATION_BYTES_MAX = 64 * KIB
"""The maximum size of a CORS configuration in XML (S3: 64 KB)."""

METHODS = ("GET", "PUT", "POST", "DELETE", "HEAD")
DEFAULT_EXPOSED_HEADERS = ("ETag", "Accept-Ranges", "Content-Disposition", "Content-Range", "x-amz-version-id")
ID_CHARACTERS_MAX = 255

HEADER_NAME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")

_ROOT = "CORSConfiguration"
_AGE = re.compile(r"[0-9]{1,9}")
_ELEMENTS = ("ID", "AllowedMethod", "AllowedOrigin", "AllowedHeader", "ExposeHeader", "MaxAgeSeconds")


def parse_configuration(document: xml.Node) -> CorsRules:
    """Parse the rules of a `CORSConfiguration` document. Raises Refused (MalformedXML, InvalidRequest) if it is
    invalid."""
    xml.check_child_names(document, "CORSRule")
    if not 1 <= len(document.children) <= RULES_MAX:
        raise xml.malformed_error(
            f"a CORS configuration must have 1 to {RULES_MAX} rules, not {len(document.children)}"
        )
    return tuple(_parse_rule(node) for node in document.children)


def _parse_rule(node: xml.Node) -> CorsRule:
    xml.check_child_names(node, *_ELEMENTS)
    named = {name: tuple(child.text for child in node.all(name)) for name in _ELEMENTS}
    if not named["AllowedMethod"] or not named["AllowedOrigin"]:
        raise xml.malformed_error("a CORSRule must have an AllowedMethod and an AllowedOrigin")
    for method in named["AllowedMethod"]:
        if method not in METHODS:
            raise _invalid_request_error(
                f"Found unsupported HTTP method in CORS config. Unsupported method is {method[:40]!r};"
                f" {', '.join(METHODS)} are supported"
            )
    for name in ("AllowedOrigin", "AllowedHeader", "ExposeHeader"):
        for text in named[name]:
            _check_origin_or_header(name, text)
    identifier, age = xml.optional_child(node, "ID"), xml.optional_child(node, "MaxAgeSeconds")
    if identifier is not None and len(identifier.text) > ID_CHARACTERS_MAX:
        raise xml.malformed_error(f"the ID of a CORS rule must not exceed {ID_CHARACTERS_MAX} characters")
    if age is not None and _AGE.fullmatch(age.text.strip()) is None:
        raise xml.malformed_error(f"MaxAgeSeconds must be a number of seconds, not {age.text[:40]!r}")
    return CorsRule(
        methods=named["AllowedMethod"],
        origins=named["AllowedOrigin"],
        headers=named["AllowedHeader"],
        exposed=named["ExposeHeader"],
        max_age_s=None if age is None else int(age.text),
        id=None if identifier is None else identifier.text,
    )


def _check_origin_or_header(element: str, text: str) -> None:
    if element == "ExposeHeader" and "*" in text:
        reason = "contains wildcard. We currently do not support wildcard for ExposeHeader."
        raise _invalid_request_error(f'ExposeHeader "{text[:80]}" {reason}')
    if text.count("*") > 1:
        raise _invalid_request_error(f'{element} "{text[:80]}" can not have more than one wildcard.')
    if element == "AllowedOrigin" and not text:
        raise _invalid_request_error("AllowedOrigin can not be empty.")
    # An empty header name is allowed, because tools send [""] for no headers.
    if element != "AllowedOrigin" and text and HEADER_NAME.fullmatch(text) is None:
        raise _invalid_request_error(f'{element} "{text[:80]}" contains invalid character.')


def write_configuration(rules: CorsRules) -> bytes:
    """Return the `CORSConfiguration` XML document for these rules."""
    return xml.document(_ROOT, [_rule_element(rule) for rule in rules])


def _rule_element(rule: CorsRule) -> str:
    return xml.group(
        "CORSRule",
        xml.optional_element("ID", rule.id),
        *[xml.element("AllowedMethod", method) for method in rule.methods],
        *[xml.element("AllowedOrigin", origin) for origin in rule.origins],
        *[xml.element("AllowedHeader", header) for header in rule.headers],
        xml.optional_element("MaxAgeSeconds", rule.max_age_s),
        *[xml.element("ExposeHeader", header) for header in rule.exposed],
    )


def _invalid_request_error(message: str) -> Refused:
    return Refused("InvalidRequest", message)


SETTING = XmlSetting(
    CORS,
    query="cors",
    root=_ROOT,
    parse=parse_configuration,
    write=write_configuration,
    bytes_max=CONFIGURATION_BYTES_MAX,
    absent_code="NoSuchCORSConfiguration",
    absent_message="The CORS configuration does not exist",
)
