"""Writes and parses S3's XML documents. Pure: output by string concatenation, input by expat into a small tree.

Output: UTF-8, S3's namespace on the root, no white space between elements. Characters that XML 1.0 does not allow
become numeric references, as in S3 (clients request `encoding-type=url` where that matters). Input: no DOCTYPE, so no
entities and nothing external; depth, number of elements and size are limited. Namespaces are ignored.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from xml.parsers import expat

from cluster.errors import Refused
from cluster.limits import KIB, MIB

NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"
DECLARATION = '<?xml version="1.0" encoding="UTF-8"?>\n'

BODY_BYTES_MAX = 8 * MIB
"""A valid DeleteObjects can have 4.9 MB: 1,000 keys of 1,024 bytes, each byte written as a character reference."""

DEPTH_MAX = 16
ELEMENTS_MAX = 100_000
"""CompleteMultipartUpload of 10,000 parts with all checksums has 80,001."""

TOKEN_BYTES_MAX = 64 * KIB
"""Of a tag or a comment, which expat buffers whole: a million attributes take it seconds. Text arrives in pieces."""

_FEED_BYTES = 64 * KIB

_SPECIAL = re.compile(r'[<>&"\x00-\x1f\x7f-\x9f\ufffe\uffff\ud800-\udfff]')
_INVALID = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff\ud800-\udfff]")
_REFERENCES = {"<": "&lt;", ">": "&gt;", "&": "&amp;", '"': "&quot;"}


def escape(text: str) -> str:
    """Text as the content of an element."""
    return _SPECIAL.sub(_reference, text)


def readable(text: str) -> str:
    """Text with U+FFFD for each character that XML 1.0 does not allow, because many clients cannot parse a reference to
    one. It is for responses that clients do not request with `encoding-type=url`."""
    return _INVALID.sub("\ufffd", text)


def _reference(match: re.Match[str]) -> str:
    character = match[0]
    return _REFERENCES.get(character) or f"&#x{ord(character):X};"


def element(name: str, text: str | int) -> str:
    """An element that contains text."""
    return f"<{name}>{escape(text) if isinstance(text, str) else text}</{name}>"


def optional(name: str, text: str | int | None) -> str:
    """The element, or '' for None."""
    return "" if text is None else element(name, text)


def flag(name: str, value: bool) -> str:
    """An element that contains `true` or `false`."""
    return f"<{name}>{'true' if value else 'false'}</{name}>"


def group(name: str, *inner: str) -> str:
    """An element that contains elements."""
    return f"<{name}>{''.join(inner)}</{name}>"


def document(root: str, inner: Iterable[str], *, namespace: bool = True) -> bytes:
    """A whole document."""
    attribute = f' xmlns="{NAMESPACE}"' if namespace else ""
    return f"{DECLARATION}<{root}{attribute}>{''.join(inner)}</{root}>".encode()


@dataclass(slots=True)
class Node:
    """An element: its name without namespace, its own text, its children in order."""

    name: str
    text: str = ""
    children: list["Node"] = field(default_factory=list)
    attributes: dict[str, str] = field(default_factory=dict)

    def find(self, name: str) -> "Node | None":
        """The first child of that name."""
        return next((child for child in self.children if child.name == name), None)

    def all(self, name: str) -> list["Node"]:
        """All children of that name."""
        return [child for child in self.children if child.name == name]

    def value(self, name: str) -> str | None:
        """The text of the first child of that name, None if there is none."""
        found = self.find(name)
        return None if found is None else found.text


def check_children(node: Node, *names: str) -> None:
    """Raises Refused (MalformedXML) if the element has children of other names."""
    for child in node.children:
        if child.name not in names:
            raise malformed(f"{node.name} must not contain {child.name[:80]!r}, only {', '.join(names)}")


def required_child(node: Node, name: str) -> Node:
    """The one child of that name. Raises Refused (MalformedXML)."""
    found = optional_child(node, name)
    if found is None:
        raise malformed(f"{node.name} must have one {name}")
    return found


def optional_child(node: Node, name: str) -> Node | None:
    """The child of that name, None if there is none. Raises Refused (MalformedXML) if there are more."""
    found = node.all(name)
    if len(found) > 1:
        raise malformed(f"{node.name} must have at most one {name}, it has {len(found)}")
    return found[0] if found else None


def malformed(why: str) -> Refused:
    """The error for a body that is not the expected XML."""
    return Refused("MalformedXML", f"The XML you provided was not well-formed or did not validate: {why}")


def parse(body: bytes, root: str, *other_roots: str, has_namespaces: bool = True) -> Node:
    """Parse a document whose root element is `root`, or has one of its other names. Raises Refused (MalformedXML).

    Clients declare the encoding of their system, or the UTF-16 of a string in .NET, and send UTF-8. So UTF-8 is tried
    if the declared encoding fails. Without `has_namespaces`, a prefix need not be declared.
    """
    separator = "}" if has_namespaces else None
    try:
        found = _tree(body, expat.ParserCreate(None, separator))
    except (expat.ExpatError, ValueError, LookupError):  # the last two are for an encoding that expat lacks
        try:
            found = _tree(body, expat.ParserCreate("UTF-8", separator))
        except expat.ExpatError as error:
            raise malformed(str(error)) from None
    if found is None or (found.name != root and found.name not in other_roots):
        raise malformed(f"the root element must be {root}")
    found.name = root
    return found


def _tree(body: bytes, parser: expat.XMLParserType) -> Node | None:
    builder = _Builder()
    parser.buffer_text = True
    parser.SetReparseDeferralEnabled(False)  # a token over 64 KiB is refused, so expat never parses one repeatedly
    parser.StartElementHandler = builder.start
    parser.EndElementHandler = builder.end
    parser.CharacterDataHandler = builder.text
    parser.StartDoctypeDeclHandler = builder.doctype
    for start in range(0, len(body), _FEED_BYTES):
        parser.Parse(body[start : start + _FEED_BYTES], False)
        if min(start + _FEED_BYTES, len(body)) - parser.CurrentByteIndex > TOKEN_BYTES_MAX:
            raise malformed(f"a tag has over {TOKEN_BYTES_MAX} bytes")
    parser.Parse(b"", True)
    return builder.root


class _Builder:
    """Builds the tree and enforces its limits; its exceptions propagate through the parser."""

    def __init__(self) -> None:
        self.root: Node | None = None
        self._open: list[tuple[Node, list[str]]] = []  # with pieces of text, joined once: repeated joins are quadratic
        self._count = 0

    def start(self, name: str, attributes: dict[str, str]) -> None:
        self._count += 1
        if self._count > ELEMENTS_MAX:
            raise malformed(f"it has over {ELEMENTS_MAX} elements")
        if len(self._open) >= DEPTH_MAX:
            raise malformed(f"it is over {DEPTH_MAX} elements deep")
        node = Node(_local(name), attributes={_local(key): value for key, value in attributes.items()})
        if self._open:
            self._open[-1][0].children.append(node)
        else:
            self.root = node
        self._open.append((node, []))

    def end(self, _name: str) -> None:
        node, pieces = self._open.pop()
        text = "".join(pieces)
        node.text = "" if node.children and not text.strip() else text

    def text(self, text: str) -> None:
        self._open[-1][1].append(text)

    def doctype(self, *_args: object) -> None:
        raise malformed("a DOCTYPE is not allowed")


def _local(name: str) -> str:
    return name.rpartition("}")[2].rpartition(":")[2]
