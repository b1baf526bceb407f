"""LDAP without a server: its settings, its filters, and what is refused before the directory is asked."""

import msgspec
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from api.cli.main import main
from api.core.access.external import LdapUser
from api.core.access.policies.minio import validate_minio_policy
from api.protocols.iam.ldap import users
from api.protocols.iam.ldap.directory import Directory, directory_unavailable_error, fill_filter_template
from cluster.config import FILE_NAME, Config, S3Config, dump, invalid, load
from cluster.ldap import LdapConfig
from cluster.local.settings import change_settings, setting_keys, setting_value
from cluster.oidc import OidcConfig
from tests.api.operator.administrators import Person, policy, statement
from tests.api.whole_cluster import make_config, refused, running_cluster
from tests.folders import short_folder

LDAP = LdapConfig(
    urls=("ldaps://127.0.0.1:1",),
    bind_dn="cn=store",
    bind_password="hush",
    user_bases=("ou=people,dc=x",),
    policies={"CN=Sales\\, Köln, DC=x": ("sales", "all"), "cn=staff,dc=x": ("all",)},
)


@pytest.mark.parametrize(
    "change",
    [
        {"urls": ("ldap.example.com:636",)},
        {"user_bases": ()},
        {"tls": "off"},
        {"user_filter": "(uid=%s*)"},
        {"bind_password": ""},
        {"bind_password_file": "too"},
        {"group_filter": "(member=%d)"},
        {"group_filter": "(objectClass=group)", "group_bases": ("dc=x",)},
        {"policies": {"staff": ("all",)}},
    ],
)
def test_a_bad_section_is_refused(change):
    assert LDAP.invalid() is None
    assert "ldap" in replace(LDAP, **change).invalid()


@pytest.mark.parametrize("like_minio", [False, True])
def test_sign_in_without_verified_tls_gets_a_warning_in_each_dialect(tmp_path, like_minio):
    config = replace(make_config(tmp_path, members=1, chunkds=1), ldap=LDAP, s3=S3Config(like_minio=like_minio))
    assert config.insecure_sign_in_warning == ""
    issuer = OidcConfig(issuer="https://a", audiences=("b",), policies=("c",), discovery_url="http://inner/keys")
    for key, section in {"ldap": replace(LDAP, tls="unverified"), "oidc": (issuer,)}.items():
        assert invalid(changed := replace(config, **{key: section})) is None
        assert changed.insecure_sign_in_warning.startswith(key)


def test_a_dn_matches_in_each_spelling_and_no_other_dn_does():
    assert LDAP.policies_of(["cn=sales\\2C k\\C3\\B6ln,dc=x", "cn=staff,dc=x"]) == ("all", "sales")
    assert LDAP.policies_of(["cn=staff\\,dc\\=x", "cn=staff+dc=x", "cn=%73taff,dc=x", "cn=staff,dc=x,dc=y"]) == ()


def test_a_policy_for_minio_keeps_the_name_of_the_user():
    own = "arn:aws:s3:::home/${ldap:username}/*"
    assert own in validate_minio_policy(policy(statement("Allow", "s3:GetObject", Resource=own)).encode())


def test_names_stay_text_in_a_filter():
    assert fill_filter_template("(|(a=%s)(b=%d))", "*)(%d\0", "cn=a\\,%s") == r"(|(a=\2a\29\28%d\00)(b=cn=a\5c,%s))"


@pytest.mark.parametrize("password", ["", "\0", "\0more"])
def test_an_empty_password_never_reaches_the_directory(password):
    assert Directory(Config(format=1, cluster_id="", ldap=LDAP)).authenticate("ann", password) is None


def test_the_section_is_written_only_if_it_is_set_and_its_password_is_not_listed():
    with short_folder() as folder:
        (file := folder / FILE_NAME).write_text(dump(plain := make_config(folder, members=1, chunkds=1)))
        assert "ldap" not in file.read_text()
        for ldap in (LDAP, replace(LDAP, policies={"cn=b,dc=x": ("b",)})):
            wanted = replace(plain, ldap=ldap)
            values = {key: setting_value(wanted, key) for key in setting_keys(plain) if key.startswith("ldap.")}
            change_settings(load(file), msgspec.json.decode(msgspec.json.encode(values)), write=True)
            assert load(file).ldap == ldap
        listed = CliRunner().invoke(main, ["settings", "list", "--dir", str(folder)]).output
    assert 'ldap.policies = {"cn=b,dc=x" = ["b"]}' in listed
    assert "hush" not in listed + repr(wanted)


async def test_sign_in_needs_a_directory():
    async with running_cluster(chunkds=1) as cluster:
        assert (await Person(cluster).call("GET", "/ldap")).json == {"offered": False}
        refused(await Person(cluster).call("POST", "/ldap", {"name": "ann", "password": "x"}), 403, "AccessDenied")


async def test_a_failed_sign_in_names_no_server(monkeypatch):
    def fail(*_):
        raise directory_unavailable_error(f"the LDAP server {LDAP.urls[0]} failed")

    monkeypatch.setattr(Directory, "authenticate", fail)
    async with running_cluster(chunkds=1, ldap=LDAP) as cluster:
        answer = await Person(cluster).call("POST", "/ldap", {"name": "ann", "password": "x"})
        assert "127.0.0.1" not in str(refused(answer, 503, "DirectoryUnavailable"))


async def test_a_recheck_that_gets_no_thread_stays_due(monkeypatch):
    asked = []
    monkeypatch.setattr(Directory, "find", lambda _, login: asked.append(login))
    ldap = users.LdapUsers(Config(format=1, cluster_id="", ldap=LDAP), None, "root")
    ann = LdapUser("ann", "uid=ann", "ann", ("all",))
    ldap._look_ups.total_tokens = 1
    monkeypatch.setattr(users, "_LOOKUP_TIMEOUT_S", 0.05)
    ldap._look_ups.acquire_on_behalf_of_nowait("another")
    assert not (await ldap._get_or_refresh_user_lookup(ann, 0)).has_answered
    ldap._look_ups.release_on_behalf_of("another")
    monkeypatch.setattr(users, "_LOOKUP_TIMEOUT_S", 600)
    for _ in range(2):
        assert ((await ldap._get_or_refresh_user_lookup(ann, 0)).has_answered, asked) == (True, ["ann"])
