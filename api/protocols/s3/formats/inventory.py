"""Parses and writes the XML of an inventory configuration. Does no I/O."""

from collections.abc import Mapping
from typing import Any

import msgspec

from api.core.operations.inventory.configuration import InventoryConfiguration
from api.protocols.s3.formats.structured import Shape
from api.protocols.s3.protocol import xml

ROOT = "InventoryConfiguration"
LIST_ROOT = "ListInventoryConfigurationsResult"

_SHAPE = Shape({("OptionalFields", "Field"): "Fields"}, {"OptionalFields", "Filter", "Encryption", "SSE-S3"})
_IN_JSON = {"SSE-S3": "SSES3", "SSE-KMS": "SSEKMS"}
_IN_XML = {json: name for name, json in _IN_JSON.items()}


def parse_configuration(document: xml.Node) -> InventoryConfiguration:
    """Parse an `InventoryConfiguration` element. Raises Refused (MalformedXML) if it is invalid."""
    fields = _renamed(_SHAPE.fields(document), _IN_JSON)
    if (optional := fields.get("OptionalFields", {})).keys() <= {"Fields"}:
        fields["OptionalFields"] = optional.get("Fields", [])
    try:
        return msgspec.convert(fields, InventoryConfiguration, strict=False)
    except msgspec.ValidationError as error:
        raise xml.malformed(f"the inventory configuration is invalid: {str(error)[:300]}") from None


def elements_of(configuration: InventoryConfiguration) -> list[str]:
    """Return the child elements of the `InventoryConfiguration` element for a configuration."""
    fields = _renamed(msgspec.to_builtins(configuration), _IN_XML)
    if "OptionalFields" in fields:
        fields["OptionalFields"] = {"Fields": fields["OptionalFields"]}
    return [_SHAPE.element(*field) for field in fields.items()]


def _renamed(fields: dict[str, Any], names: Mapping[str, str]) -> dict[str, Any]:
    return {
        names.get(name, name): _renamed(one, names) if isinstance(one, dict) else one for name, one in fields.items()
    }
