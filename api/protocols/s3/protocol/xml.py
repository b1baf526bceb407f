"""Writes and parses S3's XML documents. Does no I/O. Output is built by string concatenation, and input is parsed by
expat into a small tree.

Output is UTF-8, with S3's namespace on the root and no whitespace between elements. As in S3, characters that XML 1.0
does not allow become numeric references (clients request `encoding-type=url` where that matters). Input must not have a
DOCTYPE, which rules out entities and external references. Its depth, number of elements and size are limited.
Namespaces are ignored.
"""

import re
from collections.abc import Iterable
from xml.parsers import expat

import msgspec

from cluster.errors import Refused
from cluster.limits import KIB, MIB

NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"
DECLARATION = '<?xml version="1.0" encoding="UTF-8"?>\n'

BODY_BYTES_MAX = 8 * MIB
"""The maximum size of the largest XML request bodies. A valid DeleteObjects can have 4.9 MB: 1,000 keys of 1,024 bytes,
with each byte written as a character reference."""

DEPTH_MAX = 16
ELEMENTS_MAX = 100_000
"""The maximum number of elements in a document. A CompleteMultipartUpload of 10,000 parts with all checksums has
80,001."""

TOKEN_BYTES_MAX = 64 * KIB
"""The maximum size of one tag or comment. expat buffers these entirely, and needs seconds for a tag with a million
attributes. Text needs no such limit, because it is parsed in pieces."""

_FEED_BYTES = 64 * KIB

_SPECIAL = re.compile(r'[<>&"\x00-\x1f\x7f-\x9f\ufffe\uffff\ud800-\udfff]')
_INVALID = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff\ud800-\udfff]")
_REFERENCES = {"<": "&lt;", ">": "&gt;", "&": "&amp;", '"': "&quot;"}


def escape(text: str) -> str:
    """Escape text for use as the content of an XML element."""
    return text if text.isalnum() else _SPECIAL.sub(_character_reference, text)


def replace_invalid_characters(text: str) -> str:
    """Replace each character that XML 1.0 does not allow with U+FFFD, because many clients cannot parse a reference to
    such a character.

    Use this for responses that clients do not request with `encoding-type=url`.
    """
    return _INVALID.sub("\ufffd", text)


def _character_reference(match: re.Match[str]) -> str:
    character = match[0]
    return _REFERENCES.get(character) or f"&#x{ord(character):X};"


def element(name: str, text: str | int) -> str:
    """Return an XML element that contains the escaped text."""
    return f"<{name}>{escape(text) if isinstance(text, str) else text}</{name}>"


def optional_element(name: str, text: str | int | None) -> str:
    """Return an XML element that contains the text, or '' if `text` is None."""
    return "" if text is None else element(name, text)


def boolean_element(name: str, value: bool) -> str:
    """Return an XML element that contains `true` or `false`."""
    return f"<{name}>{'true' if value else 'false'}</{name}>"


def group(name: str, *inner: str) -> str:
    """Return an XML element that contains the already serialized elements `inner`."""
    return f"<{name}>{''.join(inner)}</{name}>"


def document(root: str, inner: Iterable[str], *, namespace: bool = True) -> bytes:
    """Return a complete XML document with a declaration, encoded as UTF-8."""
    attribute = f' xmlns="{NAMESPACE}"' if namespace else ""
    return f"{DECLARATION}<{root}{attribute}>{''.join(inner)}</{root}>".encode()


class Node(msgspec.Struct):
    """A parsed XML element: its name without the namespace, its own text, and its children in order."""

    name: str
    text: str = ""
    children: list[Node] = []
    attributes: dict[str, str] = {}

    def find(self, name: str) -> Node | None:
        """Return the first child with this name, or None."""
        for child in self.children:
            if child.name == name:
                return child
        return None

    def all(self, name: str) -> list[Node]:
        """Return all children with this name."""
        return [child for child in self.children if child.name == name]

    def value(self, name: str) -> str | None:
        """Return the text of the first child with this name, or None if there is no such child."""
        found = self.find(name)
        return None if found is None else found.text


def check_child_names(node: Node, *names: str) -> None:
    """Check that every child of the element has one of these names. Raises Refused (MalformedXML) otherwise."""
    for child in node.children:
        if child.name not in names:
            raise malformed_error(f"{node.name} must not contain {child.name[:80]!r}, only {', '.join(names)}")


def required_child(node: Node, name: str) -> Node:
    """Return the only child with this name. Raises Refused (MalformedXML) if there is none, or more than one."""
    found = optional_child(node, name)
    if found is None:
        raise malformed_error(f"the element {node.name} must contain the element {name}")
    return found


def optional_child(node: Node, name: str) -> Node | None:
    """Return the child with this name, or None. Raises Refused (MalformedXML) if there is more than one."""
    found = node.all(name)
    if len(found) > 1:
        raise malformed_error(f"{node.name} must have at most one {name}, it has {len(found)}")
    return found[0] if found else None


def malformed_error(why: str) -> Refused:
    """Return the MalformedXML error for a request body, with `why` as the reason."""
    return Refused("MalformedXML", f"The XML you provided was not well-formed or did not validate: {why}")


def parse(body: bytes, root: str, *other_roots: str, has_namespaces: bool = True) -> Node:
    """Parse a document whose root element is `root` or one of `other_roots`. Raises Refused (MalformedXML) if it is
    invalid.

    Some clients declare their system's encoding, or the UTF-16 of a .NET string, but send UTF-8. So UTF-8 is tried if
    the declared encoding fails. Without `has_namespaces`, namespace prefixes need not be declared.
    """
    separator = "}" if has_namespaces else None
    try:
        found = _build_tree(body, expat.ParserCreate(None, separator))
    except expat.ExpatError, ValueError, LookupError:  # ValueError and LookupError mean that expat lacks the encoding
        try:
            found = _build_tree(body, expat.ParserCreate("UTF-8", separator))
        except expat.ExpatError as error:
            raise malformed_error(str(error)) from None
    if found is None or (found.name != root and found.name not in other_roots):
        raise malformed_error(f"the root element must be {root}")
    found.name = root
    return found


def _build_tree(body: bytes, parser: expat.XMLParserType) -> Node | None:
    builder = _TreeBuilder()
    parser.buffer_text = True
    parser.SetReparseDeferralEnabled(False)  # safe, because the limit of 64 KiB per token bounds the cost of reparsing
    parser.StartElementHandler = builder.start
    parser.EndElementHandler = builder.end
    parser.CharacterDataHandler = builder.text
    parser.StartDoctypeDeclHandler = builder.doctype
    for start in range(0, len(body), _FEED_BYTES):
        parser.Parse(body[start : start + _FEED_BYTES], False)
        if min(start + _FEED_BYTES, len(body)) - parser.CurrentByteIndex > TOKEN_BYTES_MAX:
            raise malformed_error(f"an XML tag is larger than {TOKEN_BYTES_MAX} bytes")
    parser.Parse(b"", True)
    return builder.root


class _TreeBuilder:
    """Builds the element tree from expat's callbacks and enforces its limits. Its exceptions propagate through the
    parser."""

    def __init__(self) -> None:
        self.root: Node | None = None
        # The unclosed XML elements with their text pieces, which are joined only once to avoid quadratic time.
        self._open: list[tuple[Node, list[str]]] = []
        self._count = 0

    def start(self, name: str, attributes: dict[str, str]) -> None:
        self._count += 1
        if self._count > ELEMENTS_MAX:
            raise malformed_error(f"the document has more than {ELEMENTS_MAX} elements")
        if len(self._open) >= DEPTH_MAX:
            raise malformed_error(f"the document is nested more than {DEPTH_MAX} elements deep")
        if attributes:
            attributes = {_strip_namespace(key): value for key, value in attributes.items()}
        node = Node(_strip_namespace(name), "", [], attributes)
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
        raise malformed_error("a DOCTYPE is not allowed")


def _strip_namespace(name: str) -> str:
    return name.rpartition("}")[2].rpartition(":")[2]
