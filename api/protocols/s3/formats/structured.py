"""Converts between an XML document and the values of the JSON document that has the same names. Pure."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from api.protocols.s3.protocol import xml

_VERBATIM = frozenset({"ID", "Prefix", "Key", "Value"})


@dataclass(frozen=True, slots=True)
class Shape:
    """What the XML of a configuration does not show by itself.

    `lists` has the field for each element that may repeat, by the names of its parent and itself. `groups` are the
    elements that contain elements.
    """

    lists: Mapping[tuple[str, str], str]
    groups: Collection[str]

    def fields(self, node: xml.Node) -> dict[str, Any]:
        """The values in an element. Raises Refused (MalformedXML)."""
        if node.text.strip():
            raise xml.malformed(f"{node.name[:80]} must contain elements, not the text {node.text.strip()[:80]!r}")
        fields: dict[str, Any] = {}
        for child in node.children:
            value: object = child.text if child.name in _VERBATIM else child.text.strip()
            if child.children or child.name in self.groups:
                value = self.fields(child)
            if child.name in self.lists.values():
                raise xml.malformed(f"there is no element {child.name}")
            if (node.name, child.name) in self.lists:
                fields.setdefault(self.lists[node.name, child.name], []).append(value)
            elif child.name in fields:
                raise xml.malformed(f"{node.name[:80]} must have at most one {child.name[:80]}")
            else:
                fields[child.name] = value
        return fields

    def element(self, name: str, value: Any) -> str:
        """The XML of a field."""
        match value:
            case list() | tuple():
                item = next(item for (_, item), field in self.lists.items() if field == name)
                return "".join(self.element(item, one) for one in value)
            case dict():
                fields = value | {"Value": value.get("Value", "")} if name == "Tag" else value
                return xml.group(name, *(self.element(*field) for field in fields.items()))
            case bool():
                return xml.flag(name, value)
            case _:
                return xml.element(name, value)
