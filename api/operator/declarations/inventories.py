"""Reads and writes the inventory configurations in a bucket's table.

A new or changed inventory creates its reports with the permissions of the root key.
"""

import msgspec

from api.core.kms.names import key_name
from api.core.operations.inventory import configuration as s3
from api.core.operations.jobs.actors import root_job_caller_record
from api.operator.declarations.kinds import FieldGroup, Fields
from api.operator.declarations.schema import BucketTable, InventoryRule
from api.operator.declarations.site import TargetCluster
from cluster.errors import Refused
from metaraft.protocol.commands.inventory import SetInventory
from metaraft.protocol.inventory import InventoryDefinition
from metaraft.protocol.queries.inventory import GetInventories


async def _read_inventories(site: TargetCluster, name: str) -> Fields:
    found = (await site.read(GetInventories(name))).inventories
    return {
        "inventory": [
            _inventory_rule_from_s3(s3.decode_configuration(one.definition.configuration)) for _, one in found
        ]
    }


def _inventory_rule_from_s3(stored: s3.InventoryConfiguration) -> InventoryRule:
    target, encryption = stored.target, stored.target.encryption or s3.ReportEncryption()
    return InventoryRule(
        id=stored.id,
        to=f"{target.name}/{target.prefix}" if target.prefix else target.name,
        enabled=stored.is_enabled,
        schedule="daily" if stored.schedule.frequency == "Daily" else "weekly",
        prefix=stored.prefix,
        versions=stored.includes_versions,
        fields=stored.optional_fields,
        encrypt=encryption.s3 is not None if encryption.kms is None else key_name(encryption.kms.key_id),
    )


def _inventory_rule_to_s3(rule: InventoryRule) -> s3.InventoryConfiguration:
    bucket, _, prefix = rule.to.partition("/")
    key = rule.encrypt
    encryption = s3.ReportEncryption(kms=s3.SseKms(key)) if isinstance(key, str) else s3.ReportEncryption(s3.SseS3())
    target = s3.BucketDestination(s3.BUCKET_ARN + bucket, "CSV", prefix=prefix, encryption=encryption if key else None)
    return s3.InventoryConfiguration(
        rule.id,
        rule.enabled,
        s3.InventoryDestination(target),
        s3.InventorySchedule("Daily" if rule.schedule == "daily" else "Weekly"),
        "All" if rule.versions else "Current",
        s3.InventoryFilter(rule.prefix) if rule.prefix else None,
        rule.fields,
    )


async def _write_inventories(site: TargetCluster, name: str, table: BucketTable) -> None:
    current, wanted = (
        (await _read_inventories(site, name))["inventory"],
        {rule.id: rule for rule in table.inventory or ()},
    )
    if len(wanted) < len(table.inventory or ()):
        raise Refused("InvalidArgument", "two inventories have the same id")
    for rule in current:
        if rule.id not in wanted:
            await site.commit(SetInventory(name, rule.id, None))
    for rule in (rule for rule in wanted.values() if rule not in current):
        s3.check_configuration(new := _inventory_rule_to_s3(rule), rule.id, like_minio=site.config.s3.like_minio)
        await site.get_bucket(new.target.name)
        await site.buckets.require_named_key(rule.encrypt if isinstance(rule.encrypt, str) else "", site.new_call())
        definition = InventoryDefinition(
            msgspec.msgpack.encode(new), root_job_caller_record(site.root), new.interval_days
        )
        await site.commit(SetInventory(name, rule.id, definition))


PART = FieldGroup(_read_inventories, _write_inventories)
