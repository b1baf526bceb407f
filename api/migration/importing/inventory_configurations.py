"""Copies S3 Inventory configurations, but leaves their schedules disabled.

An inventory report would add objects to a bucket that the import is still comparing with its source. The report would
also be written with the permissions of the import, to a destination that somebody else chose. So an administrator must
enable each schedule.
"""

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from api.client.inventory import inventory_path, list_inventories
from api.client.s3 import S3Client, server_reason_of
from api.core.operations.inventory.configuration import InventoryConfiguration, InventoryDestination
from api.migration.importing.record import CopiedSetting, ImportRecord
from api.migration.importing.report import Remark
from api.protocols.s3.formats.inventory import LIST_ROOT, ROOT, parse_configuration
from api.protocols.s3.protocol import xml
from cluster.errors import Refused


def copy_inventories(target: S3Client, record: ImportRecord, bucket: str, document: bytes) -> Iterator[str]:
    """Copy the S3 Inventory configurations in `document`. Yield a report line for each configuration that does not yet
    work as it does at the source."""
    try:
        listed = xml.parse(document, LIST_ROOT)
    except Refused as error:
        yield f"{bucket}: inventory reports: {error.message}"
        return
    for element in listed.all(ROOT):
        try:
            why = _copy_configuration(target, record, bucket, element)
        except Refused as error:
            why = server_reason_of(error)
        if why:
            line = f"{bucket}: inventory configuration {element.value('Id')}: {why}"
            yield Remark(line) if isinstance(why, Remark) else line
    if listed.value("IsTruncated") == "true":
        yield f"{bucket}: only the first {len(listed.all(ROOT))} inventory configurations were copied"


def _copy_configuration(target: S3Client, record: ImportRecord, bucket: str, element: xml.Node) -> str:
    """Store an inventory configuration, unless somebody has changed or removed it in this cluster. Return what is left
    for the user to do, or an empty string."""
    given = parse_configuration(element)
    # Drop the account id, which is only meaningful in the source store.
    wanted = replace(given, is_enabled=False, destination=InventoryDestination(replace(given.target, account_id="")))
    name = f"inventory {given.id}"
    copied = record.get_setting(bucket, name)
    with target.rest_client() as client:
        current = {one.configuration.id: one.configuration for one in list_inventories(client, bucket)}.get(given.id)
        if current == replace(wanted, is_enabled=given.is_enabled):
            return ""
        if current != wanted:
            if _to_json(current) != (_to_json(None) if copied is None else copied.copy):
                return "it was set or removed in this cluster, so it is not overwritten"
            client.send_json("PUT", inventory_path(bucket, given.id), wanted).body()
            record.set_setting(bucket, name, CopiedSetting(_to_json(wanted), _to_json(wanted)))
    command = f"trilith inventory set {bucket} {given.id} --frequency {given.schedule.frequency.lower()}"
    return (
        Remark(f"its schedule is disabled; after the last import, `{command}` turns it on") if given.is_enabled else ""
    )


def _to_json(configuration: InventoryConfiguration | None) -> str:
    return msgspec.json.encode(configuration).decode()
