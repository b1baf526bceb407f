"""Converts between an XML document and JSON-style values (dicts and lists) with the same field names. Does no I/O."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from api.protocols.s3.protocol import xml

_VERBATIM = frozenset({"ID", "Prefix", "Key", "Value"})


@dataclass(frozen=True, slots=True)
class DocumentShape:
    """The structure of a configuration document, as far as it cannot be inferred from the XML alone.

    `lists` maps (parent name, element name) of each repeatable element to the name of its list field. `groups` names
    the elements that contain other elements.
    """

    lists: Mapping[tuple[str, str], str]
    groups: Collection[str]

    def to_dict(self, node: xml.Node) -> dict[str, Any]:
        """Convert the children of an XML element to a dict. Raises Refused (MalformedXML) if they do not fit this
        structure."""
        if node.text.strip():
            raise xml.malformed_error(
                f"{node.name[:80]} must contain elements, not the text {node.text.strip()[:80]!r}"
            )
        fields: dict[str, Any] = {}
        for child in node.children:
            value: object = child.text if child.name in _VERBATIM else child.text.strip()
            if child.children or child.name in self.groups:
                value = self.to_dict(child)
            if child.name in self.lists.values():
                raise xml.malformed_error(f"the element {child.name} is not allowed")
            if (node.name, child.name) in self.lists:
                fields.setdefault(self.lists[node.name, child.name], []).append(value)
            elif child.name in fields:
                raise xml.malformed_error(f"{node.name[:80]} must have at most one {child.name[:80]}")
            else:
                fields[child.name] = value
        return fields

    def to_xml(self, name: str, value: Any) -> str:
        """Convert a field and its value to XML."""
        match value:
            case list() | tuple():
                item = next(item for (_, item), field in self.lists.items() if field == name)
                return "".join(self.to_xml(item, one) for one in value)
            case dict():
                fields = value | {"Value": value.get("Value", "")} if name == "Tag" else value
                return xml.group(name, *(self.to_xml(*field) for field in fields.items()))
            case bool():
                return xml.boolean_element(name, value)
            case _:
                return xml.element(name, value)
