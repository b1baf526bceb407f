"""Sign-in against a real LDAP server."""

import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace
from urllib.parse import urlencode
from xml.etree import ElementTree as ET

import pytest
import trio
from click.testing import CliRunner
from msgspec.structs import replace

from api.cli.main import main
from api.operator.minio.config.settings import ldap_settings
from api.operator.minio.config.variables import MinioVariables
from api.protocols.iam.ldap import directory, users
from api.protocols.iam.ldap.directory import Directory
from cluster.config import FILE_NAME, Config, S3Config, dump
from cluster.errors import Refused, Unavailable
from cluster.outside_proxy import OutboundConfig
from tests.api.operator.administrators import Person, policy, root_of, statement
from tests.api.operator.status.watched import watched
from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import refused, running_cluster
from tests.clients.slapd import ODD, PASSWORD, Slapd, group, person

pytestmark = pytest.mark.clients

WRONG = "the password is wrong, or the LDAP directory has no such user"


@pytest.fixture
def slapd(tmp_path):
    with Slapd(tmp_path) as server:
        yield server


def directory_of(slapd, **changes):
    return Directory(Config(format=1, cluster_id="", ldap=slapd.config(**changes)))


async def assume(cluster, name, password=PASSWORD, **more):
    given = {"Action": users.ACTION, "Version": "2011-06-15", "LDAPUsername": name, "LDAPPassword": password} | more
    form = {"content-type": "application/x-www-form-urlencoded"}
    return await cluster.call("POST", "/", urlencode(given).encode(), form, key=None)


async def client_of(cluster, name, **more):
    answer = await assume(cluster, name, **more)
    assert answer.status == 200, answer.body
    made = ET.fromstring(answer.body).find("{*}AssumeRoleWithLDAPIdentityResult/{*}Credentials")
    return Client(cluster, *(made.findtext("{*}" + one) for one in ("AccessKeyId", "SecretAccessKey", "SessionToken")))


@pytest.mark.parametrize("way", ["ldaps", "StartTLS", "memberOf", "anonymous", "second server", "password file"])
def test_only_the_right_name_and_password_sign_in(slapd, way):
    (file := slapd.folder / "password").write_text(f"\ufeff{slapd.config().bind_password}\r\n")
    changes = {
        "StartTLS": {"urls": [f"ldap://127.0.0.1:{slapd.plain_port}"]},
        "memberOf": {"group_bases": [], "group_filter": "", "user_filter": "(|(UID=%s)(mail=%s))"},
        "anonymous": {"bind_dn": "", "bind_password": ""},
        "second server": {"urls": [f"ldaps://127.0.0.1:{port}" for port in (slapd.third_port, slapd.port)]},
        "password file": {"bind_password": "", "bind_password_file": str(file)},
    }
    found = directory_of(slapd, **changes.get(way, {}))
    for login, name in (("007", "007"), (ODD, ODD), (" ANN", "ann")):
        user = found.authenticate(login, PASSWORD)
        assert (user.name, user.policies) == (name, ("AmazonS3ReadOnlyAccess",))
    for login in ("an*", "*", "ann)(uid=ann", "\\61nn", "ann\0", "", "nobody"):
        assert found.authenticate(login, PASSWORD) is None
    for password in ("", "\0", f"{PASSWORD}\0x", PASSWORD.strip()):
        assert found.authenticate("ann", password) is None


def test_no_two_users_get_the_same_name(slapd):
    for user_filter, login, name in (
        ("(mail=%s)", "Ann@example.com", "ann@example.com"),
        ("(mail=%s@example.com)", "bob", "bob@example.com"),
        ("(|(mail=%s)(uid=%s))", "bob", "bob@example.com"),
        ("(|(uid=%s)(mail=%s))", "bob@example.com", "bob"),
    ):
        assert directory_of(slapd, user_filter=user_filter).find(login).name == name
    with pytest.raises(Refused, match="the same value of sn"):
        directory_of(slapd, user_filter="(|(sn=%s)(uid=%s))").find("ann")
    ldap = slapd.config(user_filter="(mail=%s@example.com)")
    like_minio = Directory(Config(format=1, cluster_id="", ldap=ldap, s3=S3Config(like_minio=True)))
    assert like_minio.find("bob").name == like_minio.find_user_by_dn(person("bob")).name == "bob"


def test_minios_variables_and_its_folder_of_cas_choose_the_protection(tmp_path, monkeypatch):
    def find(port, *switches):
        given = {"SERVER_ADDR": f"127.0.0.1:{port}"} | dict.fromkeys(switches, "on")
        values = ldap_settings(MinioVariables({f"MINIO_IDENTITY_LDAP_{name}": value for name, value in given.items()}))
        return directory_of(slapd, ca_file="", urls=values["ldap.urls"], tls=values["ldap.tls"] or "verified").find(
            "ann"
        )

    monkeypatch.setattr(Slapd, "TLS", 0)
    with Slapd(tmp_path) as slapd:
        assert find(slapd.plain_port, "SERVER_INSECURE") == find(slapd.port, "TLS_SKIP_VERIFY") is not None
        with pytest.raises(Unavailable, match="certificate"):
            find(slapd.plain_port, "SERVER_INSECURE", "SERVER_STARTTLS")
        (tmp_path / "client.crt").unlink()  # it has the same subject as the server's certificate
        (tmp_path / "client.pem").unlink()
        monkeypatch.setattr("cluster.outside_proxy._settings", OutboundConfig(ca_folder=str(tmp_path)))
        assert find(slapd.port)


def test_each_fault_of_the_settings_is_named(slapd):
    other, plain = str(slapd.folder / "client.crt"), [f"ldap://127.0.0.1:{slapd.plain_port}"]
    assert directory_of(slapd).find("eve")
    for changes, text in (
        ({"ca_file": other}, "ldap.ca_file"),
        ({"ca_file": other, "urls": plain}, "ldap.ca_file"),
        ({"ca_file": ""}, "ldap.ca_file"),
        ({"ca_file": "missing"}, "ldap.ca_file"),
        ({"urls": [f"ldaps://localhost:{slapd.port}"]}, "certificate"),
        ({"bind_password": "wrong"}, "refuses ldap.bind_dn"),
        ({"user_filter": "(&(uid=%s)"}, "filter"),
    ):
        with pytest.raises(Unavailable, match=text):
            directory_of(slapd, **changes).authenticate("eve", PASSWORD)
    with pytest.raises(Refused, match="several users"):
        directory_of(slapd, user_filter="(sn=%s)").authenticate("x", PASSWORD)
    with pytest.raises(Unavailable, match="ou=typo"):
        directory_of(slapd, group_bases=["ou=typo,dc=example,dc=com"]).check_bind_and_search(plain[0])


@pytest.mark.parametrize("scheme", ["ldaps", "ldap"])
def test_a_silent_server_is_given_up(slapd, scheme, monkeypatch):
    monkeypatch.setattr(directory, "SERVER_TIMEOUT_S", 1.0)
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(Unavailable):
        directory_of(slapd, urls=[f"{scheme}://127.0.0.1:{silent.getsockname()[1]}"]).find("ann")


@pytest.mark.parametrize("sent", [b"", b"\x30", b"\x30\x84\x00", b"\x30\x0c\x02\x01\x01\x61\x07\x0a\x01\x00"])
def test_a_server_that_stalls_in_its_response_is_given_up(slapd, sent, monkeypatch):
    def stall():
        with suppress(OSError), tls.wrap_socket(listener.accept()[0], server_side=True) as secure:
            secure.recv(1000)
            secure.sendall(sent)
            secure.recv(1000)

    monkeypatch.setattr(directory, "SERVER_TIMEOUT_S", 1.0)
    (tls := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)).load_cert_chain(slapd.folder / "server.pem")
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        threads.submit(stall)
        with pytest.raises(Unavailable, match="time"):
            directory_of(slapd, urls=[f"ldaps://127.0.0.1:{listener.getsockname()[1]}"]).find("ann")


async def test_a_user_has_the_present_policies_of_all_groups(slapd):
    policies = slapd.config().policies | {"CN=Homes, OU=groups, DC=example, DC=com": ["home"]}
    async with running_cluster(chunkds=1, ldap=slapd.config(policies=policies)) as cluster:
        assert b"the policy home, which does not exist" in (await assume(cluster, "ann")).body
        own = policy(statement("Allow", "s3:PutObject", Resource="arn:aws:s3:::default/${ldap:username}/*"))
        root = await root_of(cluster)
        arn = (await root.done("CreatePolicy", PolicyName="home", PolicyDocument=own))["Policy"]["Arn"]
        ann = await client_of(cluster, "Ann")
        assert [(await ann("PUT", f"/default/{name}/k", b"x")).status for name in ("ann", "bob")] == [200, 403]
        assert (await ann("GET", "/default/ann/k")).body == b"x"
        narrow = await client_of(cluster, "ann", Policy=policy(statement("Allow", "s3:Get*", "s3:Delete*")))
        assert [(await narrow(way, "/default/ann/k")).status for way in ("GET", "PUT", "DELETE")] == [200, 403, 403]
        nothing = policy(statement("Deny", "s3:*"))
        await root.done("CreatePolicyVersion", PolicyArn=arn, PolicyDocument=nothing, SetAsDefault="true")
        assert (await ann("GET", "/default/ann/k")).status == 403
        assert (
            f"no policy for {person('eve')} or its groups ({group('guests')})"
            in (await assume(cluster, "eve")).body.decode()
        )
        assert (await assume(cluster, "bob", "")).status == 400


async def test_a_removed_user_and_a_server_that_is_down_get_clear_refusals(slapd, monkeypatch):
    for name, seconds in (("RECHECK_S", 0), ("_LOOKUP_TIMEOUT_S", 60)):
        monkeypatch.setattr(users, name, seconds)
    monkeypatch.setattr("api.core.access.keyring.CACHE_S", 0)
    monkeypatch.setattr("api.operator.status.ldap.CACHE_S", 0)
    async with watched(ldap=slapd.config()) as w:
        cluster = w.cluster
        ann, bob = await client_of(cluster, "ann"), await client_of(cluster, "bob")
        assert (await ann("GET", "/default")).status == 200
        slapd.remove(person("ann"))
        answer = await assume(cluster, "ann")
        assert (answer.status, WRONG in answer.body.decode()) == (403, True)
        assert (await ann("GET", "/default")).status == 403
        await w.shows("ok", 0)
        slapd.kill()
        answer = await assume(cluster, "bob")
        assert (answer.status, b"directory is unavailable" in answer.body, b"127.0.0.1" in answer.body) == (
            503,
            True,
            False,
        )
        assert [(await one("GET", "/default")).status for one in (ann, bob)] == [403, 200]
        await w.shows("degraded", 0, f"127.0.0.1:{slapd.port} cannot be reached", "trilith ldap test")


async def test_a_removed_user_is_refused_after_the_clock_was_set_back(slapd, monkeypatch):
    monkeypatch.setattr(users, "_LOOKUP_TIMEOUT_S", 60)
    monkeypatch.setattr("api.core.access.keyring.CACHE_S", 0)
    async with running_cluster(chunkds=1, ldap=slapd.config()) as cluster:
        with monkeypatch.context() as ahead:
            ahead.setattr(users, "time", SimpleNamespace(time=lambda: time.time() + 86_400))
            ann = await client_of(cluster, "ann")
            assert (await ann("GET", "/default")).status == 200
        slapd.remove(person("ann"))
        assert (await ann("GET", "/default")).status == 403


async def test_an_administrator_with_400_groups_uses_the_console(slapd):
    async with running_cluster(chunkds=1, ldap=slapd.config()) as cluster:
        bob = Person(cluster)
        for password in ("", "wrong"):
            answer = await bob.call("POST", "/ldap", {"name": "bob", "password": password})
            assert refused(answer, 403, "AccessDenied")["message"] == WRONG
        answer = await bob.call("POST", "/ldap", {"name": "bob", "password": PASSWORD})
        assert (answer.json["name"], answer.json["dn"], answer.json["root"]) == ("bob", person("bob"), False)
        bob.cookie = answer.headers["set-cookie"].partition(";")[0]
        assert (await bob.call("GET", "/operator/users")).status == 200
        assert (await bob.call("PUT", "/rest/objects/k", b"text")).status == 201
        await bob.done("CreateGroup", GroupName="g")
        assert (await Client(cluster, *(await bob.call("GET", "/credentials")).json.values())("GET", "/")).status == 200
        await bob.call("DELETE", "/session")
        refused(await bob.call("GET", "/session"), 401, "Unauthorized")


async def test_the_command_shows_what_a_user_would_get(slapd, tmp_path):
    async with running_cluster(chunkds=1) as cluster:
        (tmp_path / FILE_NAME).write_text(dump(replace(cluster.config, ldap=slapd.config())))
    for words, works, text in (
        ([], True, "works"),
        (["007"], True, f"group   {group('staff')}\npolicy  AmazonS3ReadOnlyAccess\n"),
        (["007", "--json"], True, '"AmazonS3ReadOnlyAccess"'),
        (["eve"], False, "cannot sign in"),
        (["nobody"], False, "finds no user"),
    ):
        done = await trio.to_thread.run_sync(CliRunner().invoke, main, ["ldap", "test", *words, "--dir", str(tmp_path)])
        assert (done.exit_code == 0, text in done.output) == (works, True), done.output
