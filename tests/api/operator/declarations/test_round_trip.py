"""An export has every setting, and gives another cluster the same ones."""

import re
import socket
import tomllib
from pathlib import Path

import msgspec
import pytest
import trio

from api.cli.declarations.commands import apply as apply_command
from api.client.s3 import S3Client
from api.host.joining.shared_secret import derive_shared_token
from api.operator.declarations import schema
from api.operator.declarations.export import export_cluster_declaration
from api.operator.declarations.file.writing import format_toml, write_secret_files
from api.operator.declarations.site import TargetCluster
from api.protocols.s3.protocol.operations import OPERATIONS
from cluster.errors import Refused
from metaraft.protocol.iam.queries import GetIdentity
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.targets import ListTargets
from tests.api.operator.declarations.sites import running_site
from tests.api.served_cluster import served
from tests.api.users import operator
from tests.api.whole_cluster import ACCESS


@pytest.fixture
def everything(tmp_path):
    """The file with every key. Its targets refuse connections."""
    _, certificate, key = derive_shared_token(b"any", "localhost")
    (tmp_path / "ca.pem").write_bytes(certificate)
    (tmp_path / "client.pem").write_bytes(certificate + key)
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        yield Path(__file__).with_name("everything.toml").read_text().replace("PORT", str(deaf.getsockname()[1]))


def inside(site):
    apps = site.cluster.apps
    return TargetCluster(apps.meta, site.cluster.config, apps.sealer, ACCESS)


def unset_fields(*rows):
    """The fields that have their default in all of these rows."""
    fields = msgspec.structs.fields(rows[0])
    return {field.name for field in fields if all(getattr(row, field.name) in (field.default, {}) for row in rows)}


async def s3_settings(cluster, bucket):
    """The response for each setting of a bucket that S3 can change."""
    changes = [one for one in OPERATIONS if (one.method, one.target, one.support) == ("PUT", "bucket", "full")]

    def read(access):
        with S3Client(access) as client:
            for name in {name for one in changes for name in one.query} - {"id"}:
                try:
                    yield name, client.call("GET", f"/{bucket}", query={name: ""}).body()
                except Refused as error:
                    yield name, error.code

    async with served(cluster) as access:
        return await trio.to_thread.run_sync(lambda: dict(read(access)))


async def rest_settings(cluster, bucket):
    """The same for the REST API."""
    routes = (await cluster.get("/openapi.json")).json["paths"]
    paths = [path for path, methods in routes.items() if {"get", "put"} <= methods.keys()]
    return {
        path: re.sub(
            rb'"request_id":"\w+"|' + bucket.encode(), b"", (await cluster.get(path.format(bucket=bucket))).body
        )
        for path in paths
        if path.count("{") == 1
    }


@pytest.mark.slow
async def test_an_export_carries_every_setting_to_a_new_cluster(tmp_path, everything):
    async with running_site(tmp_path, chunkds=4) as first, running_site(tmp_path, chunkds=4) as second:
        for site in (first, second):
            assert (await operator(site.cluster, "POST", "/classes", {"name": "GLACIER", "copies": 2})).status == 201
        done = await first.apply(everything, APP_SECRET="app-key-sesame")
        exported = await first.export()
        assert "sesame" not in done.output + exported
        assert "no stored secret" in (await second.apply(exported, code=1)).stderr

        found = await export_cluster_declaration(inside(first), with_secrets=True)
        assert found.warnings == ["another cluster first needs the class GLACIER; see `trilith class add`"]
        with_secrets = format_toml(write_secret_files(tmp_path / "secrets", found.declaration))
        assert {file.stat().st_mode & 0o777 for file in (tmp_path / "secrets").iterdir()} == {0o600}
        await second.apply(with_secrets)
        assert await second.export() == exported
        assert await export_cluster_declaration(inside(second), with_secrets=True) == found

        revision = (await inside(second).read(GetSpace())).space.revision
        for text in (with_secrets, exported, everything):
            assert (await second.apply(text, APP_SECRET="app-key-sesame")).stdout == "nothing to change\n"
        assert (await inside(second).read(GetSpace())).space.revision == revision

        # A new setting fails one of these checks, until the file, the export and everything.toml have it.
        for read in (s3_settings, rest_settings):
            full, blank = await read(second.cluster, "full"), await read(second.cluster, "default")
            assert len(full) > 10
            assert [name for name in full if full[name] == blank[name]] == []
        assert unset_fields(await inside(second).get_bucket("full")) == {"snapshot", "busy"}  # these are no settings
        identities = [await inside(second).read(GetIdentity(key)) for key in ("app-key", "old-key")]
        assert unset_fields(identities[0].user) == set()
        assert unset_fields(identities[1].key) == {"used", "external"}  # no file describes a person of LDAP
        assert unset_fields(*(await inside(second).read(ListTargets())).targets) == set()
    assert set(re.findall(r"(\w+) = ", everything)) - set(re.findall(r"\w+", exported)) == {"env"}


def test_the_help_names_every_key():
    tables = [one for one in vars(schema).values() if isinstance(one, type) and issubclass(one, schema.Table)]
    named = set(re.findall(r"\w+", apply_command.help))
    assert {field for table in tables for field in table.__struct_fields__} - named == set()


@pytest.mark.parametrize("text", ['a"b\\', "it's\n", "\n'", "a\n'''b", "\x1b[2J\x7f\u202e\r\n\t", "é😀 = [x] # y", ""])
def test_any_text_is_written_as_valid_toml(text):
    declaration = schema.parse_declaration(
        {"user": {text: {"tags": {text: text}, "email": text, "inline": {text: text}}}}
    )
    written = format_toml(declaration)
    assert schema.parse_declaration(tomllib.loads(written)) == declaration
    assert written.replace("\n", "").isprintable()
