"""Profiles, and how commands find the operator port."""

import json
import ssl
from contextlib import asynccontextmanager

import pytest

from api.client import known_clusters, logins
from api.client.endpoint import find_remote_connection_settings
from cluster.config import FILE_NAME
from cluster.errors import Refused
from cluster.local import public
from tests.api.cli.served import NO_KEYS, Trilith
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster
from trilith._client import profiles

KEYS = {"AWS_ACCESS_KEY_ID": ACCESS, "AWS_SECRET_ACCESS_KEY": SECRET}

trilith = Trilith(NO_KEYS)


@asynccontextmanager
async def both_ports():
    async with running_cluster(chunkds=1) as cluster, served(cluster) as s3, served(cluster, operator=True) as port:
        yield cluster, s3.endpoint, port.endpoint


async def test_a_profile_from_either_port_serves_the_commands_of_both() -> None:
    async with both_ports() as (cluster, objects, operator):
        await trilith("login", objects, code=4, **KEYS | {"AWS_SECRET_ACCESS_KEY": "wrong-secret"})
        await trilith("login", objects, "--name", "../up", code=1, **KEYS)
        assert "--secret-key-file" in (await trilith("login", objects, code=4)).stderr
        assert profiles.profile_names() == []
        await trilith("login", objects, **KEYS)
        await trilith("login", operator, "--name", "work", **KEYS)
        expected = profiles.Profile((objects,), ACCESS, SECRET, operator_endpoints=(operator,))
        assert profiles.read_profile("127.0.0.1") == profiles.read_profile("work") == expected
        assert profiles.profile_file("work").stat().st_mode & 0o777 == 0o600
        assert "default" in (await trilith("ls")).stdout
        assert "--profile work" in (await trilith("ls", code=1, AWS_ACCESS_KEY_ID="ANN")).stderr
        await trilith("--profile", "work", "ls", AWS_ACCESS_KEY_ID="ANN")
        assert "using the profile work" in (await trilith("user", "list")).stderr
        assert json.loads((await trilith("backup", "schedules", "--json")).stdout) == {"schedules": []}
        for words in (("settings", "list"), ("--profile", "work", "down"), ("check", "--delete-lost")):
            assert f"only host (--dir {cluster.config.base})" in (await trilith(*words, code=1)).stderr
    assert SECRET not in (await trilith("profile", "list", "--json")).output
    assert "TwoClusters" in (await trilith("--profile", "work", "ls", "--dir", "data", code=1)).stderr
    await trilith("profile", "remove", "work")
    assert (profiles.profile_names(), profiles.default_profile_name()) == (["127.0.0.1"], "")
    assert "the profiles are: 127.0.0.1" in (await trilith("--profile", "work", "ls", code=1)).stderr


async def test_the_operator_port_is_used_only_if_it_responds_as_that_port() -> None:
    async with both_ports() as (cluster, objects, _):
        await trilith("user", "list", "--endpoint", objects, **KEYS)
        await trilith("user", "list", AWS_ENDPOINT_URL=objects, **KEYS)
        cluster.apps.process.ports["operator"] = cluster.apps.process.ports["object"]
        refusal = (await trilith("user", "list", "--endpoint", objects, code=5, **KEYS)).stderr
        assert "another server responds" in refusal
        assert "s3.public_operator=true" in refusal


async def test_the_clusters_own_ca_is_trusted_only_by_its_pin() -> None:
    async with running_cluster(chunkds=1) as cluster:
        tls = cluster.config.path("tls")
        public.install_or_issue_certificate(tls, public.PublicAccess("https://127.0.0.1"), [])
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(tls / public.CERTIFICATE, tls / public.KEY)
        async with served(cluster, tls=context) as s3, served(cluster, operator=True, tls=context):
            login = ("login", s3.endpoint)
            assert public.key_pin(tls) in (await trilith(*login, code=1, **KEYS)).stderr
            assert "WrongCertificate" in (await trilith(*login, "--pin", "sha256//other", code=1, **KEYS)).stderr
            assert profiles.profile_names() == []
            await trilith(*login, "--pin", public.key_pin(tls), **KEYS)
            assert profiles.ca_file("127.0.0.1").read_bytes() == (tls / public.CA_CERTIFICATE).read_bytes()
            await trilith("user", "list")


def test_the_default_profile_yields_to_everything_that_names_a_cluster(monkeypatch, tmp_path) -> None:
    for name, value in (NO_KEYS | KEYS).items():
        monkeypatch.setenv(name, value)
    (tmp_path / FILE_NAME).touch()
    known_clusters.remember_cluster(tmp_path)
    for name in ("usual", "named"):
        logins.save(name, profiles.Profile((f"http://{name}.invalid", "http://next.invalid"), ACCESS, SECRET), b"")
    assert find_remote_connection_settings(None, None) is None
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://exported.invalid")
    assert find_remote_connection_settings(None, None, operator=True) is None  # the cluster that was started here
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    logins.set_default_profile("usual")
    assert find_remote_connection_settings(None, None).endpoints == ("http://usual.invalid", "http://next.invalid")
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://exported.invalid")
    assert find_remote_connection_settings(None, None).endpoint == "http://exported.invalid"
    monkeypatch.setenv("TRILITH_DIR", str(tmp_path))
    assert find_remote_connection_settings(None, None) is None
    monkeypatch.setenv("TRILITH_PROFILE", "named")
    assert find_remote_connection_settings(None, None).endpoint == "http://named.invalid"
    assert find_remote_connection_settings(str(tmp_path), None) is None
    profiles.profile_file("named").write_text("{")
    with pytest.raises(Refused, match="is damaged"):
        find_remote_connection_settings(None, None)


async def test_a_secret_goes_to_another_machine_without_tls_only_after_consent(monkeypatch) -> None:
    async with both_ports() as (_, objects, operator):
        assert "unencrypted" not in (await trilith("login", objects, **KEYS)).stderr
        monkeypatch.setattr("api.cli.login.is_loopback", lambda _host: False)
        for words in ((objects,), (objects.replace("http:", "https:"), "--operator-endpoint", operator)):
            assert f"unencrypted to {words[-1]}" in (await trilith("login", *words, code=1, **KEYS)).stderr
        assert "unencrypted" in (await trilith("login", objects, "--yes", **KEYS)).stderr


async def test_https_to_a_plain_port_is_explained() -> None:
    async with both_ports() as (_, objects, _):
        refusal = (await trilith("login", objects.replace("http:", "https:"), code=5, **KEYS)).stderr
        assert ("does not serve TLS" in refusal, "_ssl.c" in refusal) == (True, False)
