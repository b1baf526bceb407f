"""The keys of `mc admin config` become settings and targets."""

import json
from pathlib import Path

import pytest

from api.operator.minio.admin import config, encryption, service
from api.operator.minio.config.sections import (
    format_config_line,
    parse_config_lines,
    parse_key_value_pairs,
    section_to_variables,
    variables_to_sections,
)
from api.operator.minio.config.stored import StartupVariables
from cluster.config import FILE_NAME, dump, load
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.local.settings import change_settings
from tests.api.operator.minio.admin.client import Admin
from tests.api.protocols.iam.issuer import running_issuer
from tests.api.whole_cluster import running_cluster

SET, RESET = "PUT set-config-kv", "DELETE del-config-kv"


def test_a_line_means_variables_and_reads_back():
    pairs = parse_key_value_pairs('enable=on tls=on tls_skip_verify=off topic=cn=a b, dc=c sasl_password="x y=z"')
    assert (pairs["topic"], pairs["sasl_password"]) == ("cn=a b, dc=c", "x y=z")
    variables = section_to_variables(name := "notify_kafka:My_id", pairs)
    assert variables["MINIO_NOTIFY_KAFKA_TLS_My_id"] == "on"
    assert variables_to_sections(variables) == parse_config_lines(format_config_line(name, pairs)) == {name: pairs}


@pytest.mark.usefixtures("derivations")
async def test_keys_are_applied_or_refused(monkeypatch):
    monkeypatch.delenv("TRILITH_SERVER_START", raising=False)  # from a test that has run `server` in this process
    monkeypatch.setattr(config, "keep_ports_open", lambda: None)
    monkeypatch.setattr("api.operator.minio.admin.service._SIGNAL_WAIT_S", 0)
    monkeypatch.setattr(encryption, "encrypt", lambda _secret, data: json.dumps(data.decode()).encode())
    async with running_cluster(chunkds=1) as cluster:

        async def targets():
            return (await cluster.call("GET", "/targets", app=cluster.apps.operator)).body

        root, file = Admin(cluster), Path(cluster.config.base, FILE_NAME)
        write_file(file, dump(cluster.config).encode())
        change_settings(cluster.config, {"oidc": [{"issuer": "https://own.test", "audiences": ["a"]}]}, write=True)
        await root(SET, "notify_webhook:shop endpoint=http://127.0.0.1:1/a auth_token=hush")
        await root(SET, "notify_webhook:shop endpoint=http://127.0.0.1:1/b\nscanner speed=slow\nregion name=lab")
        with running_issuer() as issuer:
            line = f"identity_openid config_url={issuer.url}.well-known/openid-configuration client_id=a"
            await root(SET, line.replace("openid-", "mistyped-"), 400)
            await root(SET, line)
        assert (b":1/b" in await targets(), load(file).s3.region, len(load(file).oidc)) == (True, "lab", 2)
        shown, stored = await root("GET get-config-kv", key="notify_webhook"), await root("GET config")
        assert (":1/b" in shown, "hush" in shown, "hush" in stored) == (True, False, True)
        for bad in ("api root_access=off", "api typo=1", "typo a=1", "site region=a/b", "storage_class standard=EC:5"):
            await root(SET, bad, 400)
        for missing in ("notify_mysql:a table=events", "api object_max_versions=5", "api gzip_objects=on"):
            await root(SET, missing, 501)
        assert await root("GET config") == stored
        await root(SET, "api stale_uploads_expiry=6h object_max_versions=9223372036854775807 gzip_objects=off")
        assert load(file).timings.upload_abandoned_s == 6 * 3600
        for name in ("notify_webhook:shop", "region name", "identity_openid"):
            await root(RESET, name)
        assert (b"shop" in await targets(), load(file).s3.region, len(load(file).oidc)) == (False, None, 1)
        await root(RESET, "notify_webhook:shop", 404)
        await root("POST /minio/kms/v1/key/create", **{"key-id": "shop"})
        assert [key["name"] for key in await root("GET /minio/kms/v1/key/list", pattern="sh*")] == ["shop"]


def test_a_restart_is_refused_if_the_changed_variables_would_stop_the_start(tmp_path, monkeypatch):
    monkeypatch.setenv("MINIO_CONFIG_ENV_FILE", str(file := tmp_path / "variables"))
    monkeypatch.setattr(service, "read_startup_variables", lambda: StartupVariables(files={str(file): None}))
    file.write_text("MINIO_REGION=lab")
    assert service._have_variable_files_changed()
    file.write_text("MINIO_API_ROOT_ACCESS=off")
    with pytest.raises(Refused, match="cannot be honored"):
        service._have_variable_files_changed()
