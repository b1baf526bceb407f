"""The console reads and changes the common settings."""

import json
from contextlib import asynccontextmanager
from pathlib import Path

from cluster.config import FILE_NAME, dump, load
from cluster.host_files import APPLIED_SETTINGS_FILE, APPLIED_VARIABLES_FILE
from cluster.local.common_settings import COMMON_SETTINGS
from cluster.local.settings import change_settings
from tests.api.operator.administrators import root_of, statement
from tests.api.whole_cluster import running_cluster

PATH = "/operator/settings"


@asynccontextmanager
async def root_and_file():
    async with running_cluster() as cluster:
        (file := Path(cluster.config.base, FILE_NAME)).write_text(dump(cluster.config))
        yield await root_of(cluster), file


async def change(person, values):
    return await person.call("PATCH", PATH, {"changes": [{"key": key, "value": one} for key, one in values.items()]})


async def common(person):
    return {one["key"]: one for one in (await person.call("GET", PATH)).json["common"]}


async def test_values_are_stored_as_the_command_parses_them_and_secrets_stay_hidden():
    async with root_and_file() as (root, file):
        values = {
            "s3.region": "2024",
            "s3.trusted_proxies": "10.0.0.0/8, ::1",
            "compress": "true",
            "coded": "2+1",
            "timings.console_session_s": "2h",
            "limits.repair_bytes_per_s": "10 MiB/s",
            "alerts.webhook": "https://chat.example/s3cret",
            "audit.webhook": "https://me:s3cret@log.example/in",
        }
        assert (await change(root, values)).status == 204
        config = load(file)
        assert (config.s3.region, config.s3.trusted_proxies) == ("2024", ("10.0.0.0/8", "::1"))
        assert (config.compress, config.coded, config.alerts.webhook) == (True, "2+1", values["alerts.webhook"])
        assert (config.timings.console_session_s, config.limits.repair_bytes_per_s) == (7200, 10 << 20)
        assert b"s3cret" not in (await root.call("GET", PATH)).body
        found = await common(root)
        assert found.keys() == COMMON_SETTINGS.keys()
        assert {key for key, one in found.items() if one["is_pending"]} == values.keys()
        assert [key for key, one in found.items() if one["needs_restart"]] == ["timings.chunk_scrub_s"]
        assert not file.with_name("run").joinpath("limits.changed").exists()
        assert (await change(root, {"s3.region": None, "timings.chunk_scrub_s": "30d"})).status == 204
        assert load(file).s3.region is None
        assert file.with_name("run").joinpath("limits.changed").exists()


async def test_a_refusal_names_its_change_and_nothing_is_stored():
    table = [
        ("s3.public_url", "s3.example.com", "s3.public_url is 's3.example.com'; it must be a URL"),
        ("s3.domains", "[" * 3000, "s3.domains has"),
        ("copies", "4", "at most 3 copies"),
        ("coded", "4+2", "4+2 needs 6 disks"),
        ("coded", "0+0", "can support"),
        ("s3.new_bucket_encryption", "missing", "there is no encryption key"),
        ("timings.console_session_s", "12", "use a duration from 1 minute"),
        ("timings.absent_after_s", "inf", "use a duration"),
        ("timings.absent_after_s", "nan", "use a duration"),
        ("timings.chunk_scrub_s", "soon", "a duration such as"),
        ("limits.repair_bytes_per_s", "0", "use a rate of"),
        ("alerts.webhook", "https://chat.example/[hidden]", "enter the whole value"),
        *((key, "/etc", "the console cannot change") for key in ("audit.directory", "metrics.token_file", "run")),
        ("s3.public_listen", "0.0.0.0", "the console cannot change"),
    ]
    async with root_and_file() as (root, file):
        before = file.read_text()
        for key, value, message in table:
            answer = await change(root, {"compress": "true", key: value})
            assert (answer.status, answer.json["operation"]) == (400, 1), (key, answer.body)
            assert message in answer.json["message"]
            assert FILE_NAME not in answer.json["message"]
        assert file.read_text() == before


async def test_an_administrator_sees_and_changes_only_the_settings_that_do_not_need_the_root_key():
    async with root_and_file() as (root, file):
        change_settings(load(file), {"audit.webhook": "https://log.example/private"}, write=True)
        reader = await root.add_user("reader", "ClusterReadOnly")
        assert (await reader.call("GET", PATH)).status == (await change(reader, {"compress": "true"})).status == 403
        ann = await root.add_user("ann", statement("Allow", "trilith:ManageSettings"))
        assert b"log.example" not in (await ann.call("GET", PATH)).body
        hidden = COMMON_SETTINGS.keys() - (await common(ann)).keys()
        assert hidden >= {"audit.enabled", "audit.webhook", "s3.console_url", "s3.trusted_proxies", "s3.websites"}
        for key in hidden:
            assert (await change(ann, {key: None})).status == 403, key
        assert (await change(ann, {"compress": "true"})).status == 204
        assert load(file).compress


async def test_a_setting_that_the_next_start_would_overwrite_is_locked(monkeypatch):
    monkeypatch.setenv("TRILITH_SERVER_START", json.dumps({"variables": {"MINIO_REGION": "a", "MINIO_OTHER": "b"}}))
    async with root_and_file() as (root, file):
        file.with_name(APPLIED_VARIABLES_FILE).write_text("s3.like_minio\ns3.region\n")
        file.with_name(APPLIED_SETTINGS_FILE).write_text("[alerts]\n")
        sources = {key: one["set_by"] for key, one in (await common(root)).items() if one["set_by"]}
        assert sources == {
            "s3.region": "the environment variable `MINIO_REGION`",
            "alerts.webhook": "the settings file of `trilith autojoin`",
        }
        for key, source in sources.items():
            assert source in (await change(root, {key: None})).json["message"]
