"""Reads and writes the `[bucket.NAME]` tables: the creation of a bucket, and how it stores and serves objects."""

import sys

from msgspec.structs import asdict

from api.core.data.coding.bucket_schemes import SCHEME_CHOSEN_SETTING
from api.core.operations.permissions.bucket_access import settings_that_enable_acls
from api.core.operations.settings.cors import CORS, CorsRule
from api.core.operations.settings.payer import PAYER
from api.core.operations.settings.tags import TAGS
from api.core.operations.settings.website import WEBSITE, Website, validate_website
from api.operator.declarations import bucket_access, bucket_rules, inventories
from api.operator.declarations.kinds import FieldGroup, Fields, ResourceKind
from api.operator.declarations.quotas import quota_field_groups
from api.operator.declarations.schema import BucketTable, Cors, Lock, SnapshotSchedule
from api.operator.declarations.site import ROOT, TargetCluster
from api.operator.declarations.units import format_exact_duration, parse_duration_s
from api.protocols.s3.formats.regions import Regions
from api.protocols.s3.protocol import xml
from api.protocols.s3.settings import cors
from api.runtime.http.tags import BUCKET_TAGS_MAX, check_tags
from cluster.errors import Refused
from metaraft.protocol.bucket_snapshots import Schedule
from metaraft.protocol.commands.bucket_snapshots import SetHistory, SetSchedules
from metaraft.protocol.commands.buckets import (
    SetBucketEncryption,
    SetBucketSetting,
    SetCompression,
    SetScheme,
    SetVersioning,
)
from metaraft.protocol.commands.edges import SetCaching
from metaraft.protocol.commands.feeds import SwitchFeed
from metaraft.protocol.commands.rewrites import EncryptExisting
from metaraft.protocol.compression import Compression
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.locks import BucketLock, DefaultRetention
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.bucket_snapshots import GetSnapshots
from metaraft.protocol.queries.feeds import GetFeed


async def _list_bucket_names(site: TargetCluster) -> list[str]:
    found, _ = await site.buckets.list_visible("", sys.maxsize, site.new_call(), prefix="", owner=None, shows=None)
    return [bucket.name for bucket in found]


async def _create_bucket(site: TargetCluster, name: str, table: BucketTable) -> None:
    call = site.new_call(await site.account_canonical_id(table.owner or ROOT))
    scheme = await site.buckets.choose_redundancy_scheme(table.copies, table.coded, call)
    region = Regions(site.config.s3.region).parse_location_constraint(table.region or "")
    settings = settings_that_enable_acls() if site.config.s3.new_buckets == "acls" else {}
    await site.buckets.create(name, call, scheme, region=region, settings=settings)
    if scheme is not None:
        await _mark_scheme_as_explicit(site, name)


async def _mark_scheme_as_explicit(site: TargetCluster, name: str) -> None:
    if site.config.is_server:
        await site.commit(SetBucketSetting(name, SCHEME_CHOSEN_SETTING, b"1"))


def _bucket_defaults(site: TargetCluster, _name: str) -> Fields:
    """Return the default values of a bucket's fields, which an export omits.

    A value counts as a default only if it is the default both in this cluster and in a cluster without settings. The
    number of copies is the exception, because its default depends on the size of each cluster.
    """
    config, has_acls = site.config, site.config.s3.new_buckets == "acls"
    return {
        "region": Regions(config.s3.region).region_of(None),
        "copies": None if config.coded else config.copies,
        "encrypt": None if config.s3.new_bucket_encryption else False,
        "compress": None if config.compress else False,
        "ownership": None if has_acls else "BucketOwnerEnforced",
        "block_public": None if has_acls else ["new-acls", "acls"],
        "access": "private",
    }


async def _read_owner_and_region(site: TargetCluster, name: str) -> Fields:
    bucket, region = await site.get_bucket(name), site.config.s3.region
    if (owner := await site.account_name(bucket.owner)) is None:
        site.warnings.append(f"the owner of the bucket {name} was removed")
    return {"owner": owner, "region": region or bucket.region or Regions().region_of(None)}


async def _read_redundancy_scheme(site: TargetCluster, name: str) -> Fields:
    scheme = (await site.get_bucket(name)).scheme
    if isinstance(scheme, Replicated):
        return {"copies": scheme.n, "coded": None}
    return {"copies": None, "coded": f"{scheme.k}+{scheme.m}"}


async def _write_redundancy_scheme(site: TargetCluster, name: str, table: BucketTable) -> None:
    if (table.copies, table.coded) == (None, "auto") and not isinstance(
        (await site.get_bucket(name)).scheme, Replicated
    ):
        # Keep the bucket's redundancy scheme: after a disk is added, reapplying "auto" must not rewrite every object.
        return
    scheme = await site.buckets.choose_redundancy_scheme(table.copies, table.coded, site.new_call())
    assert scheme is not None, "a field group is written only if the file has one of its fields"
    await site.commit(SetScheme(name, scheme))
    await _mark_scheme_as_explicit(site, name)


async def _read_versioning(site: TargetCluster, name: str) -> Fields:
    state = (await site.get_bucket(name)).versioning
    return {"versioning": state if state == "suspended" else state == "enabled"}


async def _write_versioning(site: TargetCluster, name: str, table: BucketTable) -> None:
    await site.commit(SetVersioning(name, "enabled" if table.versioning is True else "suspended"))


async def _read_object_lock(site: TargetCluster, name: str) -> Fields:
    lock = (await site.get_bucket(name)).lock
    if lock is None or (default := lock.default) is None:
        return {"lock": lock is not None}
    return {"lock": Lock("governance" if default.mode == "GOVERNANCE" else "compliance", default.days, default.years)}


async def _write_object_lock(site: TargetCluster, name: str, table: BucketTable) -> None:
    lock, default = table.lock, None
    if not lock:
        raise Refused("InvalidBucketState", "object lock cannot be turned off")
    if isinstance(lock, Lock):
        default = DefaultRetention("GOVERNANCE" if lock.mode == "governance" else "COMPLIANCE", lock.days, lock.years)
    elif ((await site.get_bucket(name)).lock or BucketLock()).default is not None:
        raise Refused(
            "InvalidBucketState",
            "`lock = true` would remove the bucket's default retention; write that retention into the file, or remove "
            f"it with `trilith lock clear {name}`",
        )
    await site.buckets.set_object_lock(name, BucketLock(default), site.new_call())


async def _read_history_and_snapshots(site: TargetCluster, name: str) -> Fields:
    found = (await site.read(GetSnapshots(name))).past
    return {
        "history": format_exact_duration(found.bucket.history_ms // 1000),
        "snapshots": [
            SnapshotSchedule(format_exact_duration(one.every_ms // 1000), one.keep) for one in found.schedules
        ],
    }


async def _write_history_and_snapshots(site: TargetCluster, name: str, table: BucketTable) -> None:
    found, history_ms = await site.read(GetSnapshots(name)), 1000 * parse_duration_s(table.history)
    schedules = tuple(Schedule(1000 * parse_duration_s(one.every), one.keep) for one in table.snapshots or ())
    taken = [listed.snapshot.every_ms for listed in found.snapshots]
    if history_ms < found.past.bucket.history_ms and found.past.kept.objects:
        raise Refused(
            "InvalidBucketState",
            "a shorter history deletes data, so it cannot be applied from a file; use `trilith bucket set --history`",
        )
    if any(one.keep < taken.count(one.every_ms) for one in schedules if one not in found.past.schedules):
        raise Refused(
            "InvalidBucketState",
            "keeping fewer snapshots deletes data, so it cannot be applied from a file; use `trilith bucket set`",
        )
    await site.commit(SetHistory(name, history_ms))
    await site.commit(SetSchedules(name, schedules))


async def _read_encryption(site: TargetCluster, name: str) -> Fields:
    bucket = await site.get_bucket(name)
    found = bucket.encryption or BucketEncryption()
    return {
        "encrypt": found.key_name if found.mode == "kms" else found.mode == "s3",
        "encrypt_existing": bucket.encrypts_existing,
        "bucket_key": found.bucket_key,
        "block_customer_keys": bool(found.blocks_customer_keys),
    }


async def _write_encryption(site: TargetCluster, name: str, table: BucketTable) -> None:
    if table.encrypt and not table.encrypt_existing and (await site.get_bucket(name)).encrypts_existing:
        raise Refused(
            "InvalidBucketState", "encrypt_existing cannot be turned off while the bucket has default encryption"
        )
    key = table.encrypt if isinstance(table.encrypt, str) else ""
    await site.buckets.require_named_key(key, site.new_call())
    new = BucketEncryption(
        "kms" if key else "s3" if table.encrypt else None,
        key,
        bool(table.bucket_key),
        table.block_customer_keys or None,
    )
    await site.commit(SetBucketEncryption(name, None if new == BucketEncryption() else new))
    if table.encrypt_existing:
        await site.commit(EncryptExisting(name))


async def _read_compression(site: TargetCluster, name: str) -> Fields:
    found = (await site.get_bucket(name)).compression
    return {"compress": found.plain, "compress_encrypted": found.encrypted, "compress_existing": found.existing}


async def _write_compression(site: TargetCluster, name: str, table: BucketTable) -> None:
    if table.compress_encrypted and not table.compress:
        raise Refused("InvalidArgument", "compress_encrypted can be true only if compress is true")
    new = Compression(bool(table.compress), bool(table.compress_encrypted), bool(table.compress_existing))
    await site.commit(SetCompression(name, new))


async def _read_cache_settings(site: TargetCluster, name: str) -> Fields:
    bucket = await site.get_bucket(name)
    return {"cache_control": bucket.cache_control, "edge_responses": bucket.edge_responses}


async def _write_cache_settings(site: TargetCluster, name: str, table: BucketTable) -> None:
    await site.buckets.set_caching(SetCaching(name, table.cache_control, table.edge_responses), site.new_call())


async def _read_change_feed_setting(site: TargetCluster, name: str) -> Fields:
    state = (await site.read(GetFeed(name))).state
    return {"feed": state is not None and state.feed.switched}


async def _write_change_feed_setting(site: TargetCluster, name: str, table: BucketTable) -> None:
    await site.commit(SwitchFeed(name, bool(table.feed)))


async def _read_tags(site: TargetCluster, name: str) -> Fields:
    return {"tags": await TAGS.get(site.buckets, name, site.new_call()) or {}}


async def _write_tags(site: TargetCluster, name: str, table: BucketTable) -> None:
    await TAGS.put(site.buckets, name, check_tags(table.tags or {}, BUCKET_TAGS_MAX) or None, site.new_call())


async def _read_requester_pays(site: TargetCluster, name: str) -> Fields:
    return {"requester_pays": await PAYER.get(site.buckets, name, site.new_call()) == "Requester"}


async def _write_requester_pays(site: TargetCluster, name: str, table: BucketTable) -> None:
    await PAYER.put(site.buckets, name, "Requester" if table.requester_pays else None, site.new_call())


async def _read_website(site: TargetCluster, name: str) -> Fields:
    return {"website": await WEBSITE.get(site.buckets, name, site.new_call()) or False}


async def _write_website(site: TargetCluster, name: str, table: BucketTable) -> None:
    website = Website("index.html") if table.website is True else table.website
    if not website:
        await bucket_access.close_website(site, name)
    await WEBSITE.put(site.buckets, name, validate_website(website) if website else None, site.new_call())


async def _read_cors(site: TargetCluster, name: str) -> Fields:
    return {"cors": [Cors(**asdict(rule)) for rule in await CORS.get(site.buckets, name, site.new_call()) or ()]}


async def _write_cors(site: TargetCluster, name: str, table: BucketTable) -> None:
    rules = tuple(CorsRule(**asdict(rule)) for rule in table.cors or ())
    if rules:  # convert to XML and back, because the S3 validation works on XML
        rules = cors.parse_configuration(xml.parse(cors.write_configuration(rules), cors.SETTING.root))
    await CORS.put(site.buckets, name, rules or None, site.new_call())


_PARTS: list[FieldGroup[BucketTable]] = [
    FieldGroup(_read_owner_and_region),
    FieldGroup(_read_redundancy_scheme, _write_redundancy_scheme, only_given=True),
    FieldGroup(_read_encryption, _write_encryption),
    FieldGroup(_read_compression, _write_compression),
    FieldGroup(_read_versioning, _write_versioning),
    FieldGroup(_read_object_lock, _write_object_lock),
    FieldGroup(_read_history_and_snapshots, _write_history_and_snapshots),
    *quota_field_groups("bucket"),
    FieldGroup(_read_cache_settings, _write_cache_settings),
    FieldGroup(_read_change_feed_setting, _write_change_feed_setting),
    FieldGroup(_read_tags, _write_tags),
    FieldGroup(_read_requester_pays, _write_requester_pays),
    FieldGroup(_read_website, _write_website),
    FieldGroup(_read_cors, _write_cors),
    *bucket_rules.PARTS,
    inventories.PART,
    *bucket_access.PARTS,
]

BUCKETS = ResourceKind(
    "bucket", BucketTable, "NoSuchBucket", _list_bucket_names, _create_bucket, _PARTS, _bucket_defaults
)
