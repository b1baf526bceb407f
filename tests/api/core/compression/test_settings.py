"""The commands, permissions and defaults of compression."""

import json

import pytest
from msgspec.structs import replace

from api.cli.objects.buckets import mb, set_bucket
from cluster.config import dump
from tests.api import whole_cluster
from tests.api.core.compression.compressing import LOGS, Compressing
from tests.api.core.kms.policies import OF_ROOT
from tests.api.whole_cluster import refused, running_cluster


@pytest.mark.slow
async def test_encrypted_objects_are_compressed_only_by_a_second_choice_and_the_saving_is_shown():
    async with running_cluster() as cluster:
        site = Compressing(cluster)
        for option, line, expected in (
            ("--compress", "compression of new objects, unless they are encrypted", [True, False]),
            ("--compress-encrypted", "compression of new objects, also if they are encrypted", [True, True]),
            ("--no-compress", "no compression of new objects", [False, False]),
        ):
            done = await site.trilith("bucket", "set", "default", option)
            assert (done.stdout, "warning" in done.stderr) == (f"default\n  {line}\n", all(expected))
            await cluster.put(f"/objects/a{option}", bytes(102_400))
            await cluster.put(f"/objects/b{option}", bytes(102_400), x_amz_server_side_encryption="AES256")
            assert [(await site.version(key + option)).saved_bytes > 0 for key in "ab"] == expected
        assert "; stored in 300.1 KiB, 49 % saved\n" in (await site.trilith("bucket", "show", "default")).stdout
        metrics = (await site.operator("GET", "/metrics")).body.decode()
        assert f"trilith_compression_saved_bytes {await site.settled()}" in metrics


async def test_a_bucket_is_added_with_all_its_settings_or_not_at_all():
    assert [one.opts for one in mb.params[1:]] == [one.opts for one in set_bucket.params[1:]]
    async with running_cluster() as cluster:
        site = Compressing(cluster)
        for options, code in ((["--plan"], 0), (["--keep", "3"], 2), (["--encrypt", "--key", "absent"], 1)):
            done = await site.trilith("bucket", "add", "logs", *options)
            assert done.exit_code == code
            refused(await cluster.get("/buckets/logs"), 404, "NoSuchBucket")
        await site.trilith("bucket", "add", "logs", "--compress", "--existing", "--copies", "2", "--no-versioning")
        assert (await site.trilith("bucket", "add", "logs", "--no-compress")).exit_code
        assert (await site.trilith("bucket", "add", "logs", "--plan")).exit_code == 1
        await site.trilith("bucket", "set", "logs", "--compress")
        shown = (await cluster.get("/buckets/logs")).json
        assert (shown["copies"], shown["versioning"]) == (2, "off")
        assert shown["compression"] == {"compress": True, "encrypted": False, "existing": True}
        await site.trilith("bucket", "set", "logs", "--no-compress")
        assert "compression" not in (await cluster.get("/buckets/logs")).json


async def test_the_plan_of_a_new_bucket_refuses_the_names_and_schemes_that_the_command_refuses():
    async with running_cluster() as cluster:
        for line, error in (
            ("new --coded 12+4", "can support"),
            ("new --copies 9", "copies is 9"),
            ("N_w", "InvalidBucketName"),
            ("new --coded 2+1", ""),
            ("new --coded 2+1", "BucketAlreadyExists"),
        ):
            for plan in (["--plan"], []):
                done = await Compressing(cluster).trilith("bucket", "add", *line.split(), *plan)
                assert (done.exit_code, error in done.stderr) == (bool(error), True), done.output


async def test_new_buckets_compress_by_the_configured_default(monkeypatch):
    make = whole_cluster.make_config
    monkeypatch.setattr(
        whole_cluster, "make_config", lambda *given, **named: replace(make(*given, **named), compress=True)
    )
    async with running_cluster() as cluster:
        assert "compress" not in dump(replace(cluster.config, compress=False))
        await Compressing(cluster).root("PUT", "/logs")
        await cluster.put("/buckets/logs/objects/k", LOGS[:9000])
        assert "compressed_bytes" in (await cluster.get("/buckets/logs")).json


async def test_encrypted_and_preserved_objects_need_additional_permissions():
    async with running_cluster() as cluster:
        site, path = Compressing(cluster), "/buckets/default/compression"
        ann = await site.user("ann", **OF_ROOT)
        key = {"authorization": f"Bearer {ann.access}:{ann.secret}"}

        async def put(**body):
            return (await cluster.call("PUT", path, json.dumps({"compress": True} | body).encode(), key=key)).status

        assert await put() == 403
        await site.set_policy("ann", {"Effect": "Allow", "Action": "s3:PutReplicationConfiguration", "Resource": "*"})
        assert [await put(existing=True), await put(), await put(encrypted=True)] == [200, 200, 403]
        assert [await put(compress=False, encrypted=True), await put(level=3), await put(compress=1)] == [400] * 3
        await site.trilith("bucket", "snapshot", "default", "monday")
        assert [await put(existing=True), await put(compress=False)] == [403, 200]
