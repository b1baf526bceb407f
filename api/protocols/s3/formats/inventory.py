"""Parses and writes the XML of an inventory configuration. Does no I/O."""

from collections.abc import Mapping
from typing import Any

import msgspec

from api.core.operations.inventory.configuration import InventoryConfiguration
from api.protocols.s3.formats.structured import DocumentShape
from api.protocols.s3.protocol import xml

ROOT = "InventoryConfiguration"
LIST_ROOT = "ListInventoryConfigurationsResult"

_SHAPE = DocumentShape({("OptionalFields", "Field"): "Fields"}, {"OptionalFields", "Filter", "Encryption", "SSE-S3"})
_XML_TO_JSON_NAMES = {"SSE-S3": "SSES3", "SSE-KMS": "SSEKMS"}
_JSON_TO_XML_NAMES = {json: name for name, json in _XML_TO_JSON_NAMES.items()}


def parse_configuration(document: xml.Node) -> InventoryConfiguration:
    """Parse an `InventoryConfiguration` element. Raises Refused (MalformedXML) if it is invalid."""
    fields = _rename_fields(_SHAPE.to_dict(document), _XML_TO_JSON_NAMES)
    if (optional := fields.get("OptionalFields", {})).keys() <= {"Fields"}:
        fields["OptionalFields"] = optional.get("Fields", [])
    try:
        return msgspec.convert(fields, InventoryConfiguration, strict=False)
    except msgspec.ValidationError as error:
        raise xml.malformed_error(f"the inventory configuration is invalid: {str(error)[:300]}") from None


def configuration_elements(configuration: InventoryConfiguration) -> list[str]:
    """Return the child elements of the `InventoryConfiguration` element for a configuration."""
    fields = _rename_fields(msgspec.to_builtins(configuration), _JSON_TO_XML_NAMES)
    if "OptionalFields" in fields:
        fields["OptionalFields"] = {"Fields": fields["OptionalFields"]}
    return [_SHAPE.to_xml(*field) for field in fields.items()]


def _rename_fields(fields: dict[str, Any], names: Mapping[str, str]) -> dict[str, Any]:
    return {
        names.get(name, name): _rename_fields(one, names) if isinstance(one, dict) else one
        for name, one in fields.items()
    }
