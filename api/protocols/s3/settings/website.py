"""The XML format of a bucket's website configuration."""

import re
from typing import Literal

from api.core.operations.settings.website import WEBSITE, Redirect, Rule, Website, validate_website
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.xml_setting import XmlSetting
from cluster.errors import Refused

_ROOT = "WebsiteConfiguration"
_REDIRECT = ("HostName", "Protocol", "ReplaceKeyWith", "ReplaceKeyPrefixWith", "HttpRedirectCode")
_CONDITION = ("KeyPrefixEquals", "HttpErrorCodeReturnedEquals")


def _parse_website(document: xml.Node) -> Website:
    names = ("IndexDocument", "ErrorDocument", "RoutingRules", "RedirectAllRequestsTo")
    xml.check_child_names(document, *names)
    index, error, rules, everything = (xml.optional_child(document, name) for name in names)
    if rules is not None:
        xml.check_child_names(rules, "RoutingRule")
    website = Website(
        index=None if index is None else xml.required_child(index, "Suffix").text,
        error=None if error is None else xml.required_child(error, "Key").text,
        rules=() if rules is None else tuple(map(_parse_routing_rule, rules.children)),
        redirect_all=None if everything is None else _parse_redirect(everything),
    )
    return validate_website(website)


def _parse_routing_rule(node: xml.Node) -> Rule:
    xml.check_child_names(node, "Condition", "Redirect")
    condition = xml.optional_child(node, "Condition")
    prefix, error = (None, None) if condition is None else _child_texts(condition, *_CONDITION)
    return Rule(_parse_redirect(xml.required_child(node, "Redirect")), prefix, _parse_status_code(error))


def _parse_redirect(node: xml.Node) -> Redirect:
    host, protocol, key, prefix, status = _child_texts(node, *_REDIRECT)
    return Redirect(host, _parse_protocol(protocol), key, prefix, _parse_status_code(status))


def _child_texts(node: xml.Node, *names: str) -> list[str | None]:
    xml.check_child_names(node, *names)
    return [None if (child := xml.optional_child(node, name)) is None else child.text for name in names]


def _parse_protocol(text: str | None) -> Literal["http", "https"] | None:
    if text not in (None, "http", "https"):
        raise Refused("InvalidRequest", "Invalid protocol, protocol can be http or https.")
    return None if text is None else "https" if text == "https" else "http"


def _parse_status_code(text: str | None) -> int | None:
    if text is not None and not re.fullmatch(r"[0-9]{3}", text.strip()):
        raise Refused("InvalidRequest", f"{text[:40]!r} is not an HTTP status code")
    return None if text is None else int(text)


def _write_website(website: Website) -> bytes:
    everything = website.redirect_all
    elements = [
        "" if everything is None else _redirect_element("RedirectAllRequestsTo", everything),
        _xml_element_unless_empty("IndexDocument", xml.optional_element("Suffix", website.index)),
        _xml_element_unless_empty("ErrorDocument", xml.optional_element("Key", website.error)),
        _xml_element_unless_empty("RoutingRules", *map(_rule_element, website.rules)),
    ]
    return xml.document(_ROOT, elements)


def _rule_element(rule: Rule) -> str:
    condition = _xml_element_unless_empty(
        "Condition", *map(xml.optional_element, _CONDITION, (rule.prefix, rule.error), strict=False)
    )
    return xml.group("RoutingRule", condition, _redirect_element("Redirect", rule.redirect))


def _redirect_element(name: str, to: Redirect) -> str:
    values: tuple[str | int | None, ...] = to.host, to.protocol, to.key, to.prefix, to.status
    return xml.group(name, *map(xml.optional_element, _REDIRECT, values, strict=False))


def _xml_element_unless_empty(name: str, *inner: str) -> str:
    return xml.group(name, *inner) if any(inner) else ""


SETTING = XmlSetting(
    WEBSITE,
    query="website",
    root=_ROOT,
    parse=_parse_website,
    write=_write_website,
    absent_code="NoSuchWebsiteConfiguration",
    absent_message="The specified bucket does not have a website configuration",
)
