"""What `trilith server` makes of its arguments and variables. No process is started."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.local import first_start, up
from api.cli.main import main
from api.cli.minio_server import command
from api.cli.minio_server.folders import expand, foreign_folders
from cluster.config import FILE_NAME, load
from cluster.exit_codes import CommandExit
from cluster.identity import Credentials, read_credentials
from cluster.local import create
from cluster.local.settings import change_settings

pytestmark = pytest.mark.usefixtures("started")


@pytest.fixture
def started(monkeypatch, tmp_path):
    """The options with which the host would have run."""
    options = {}
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(create, "_prepare_all", lambda *_, **__: None)
    monkeypatch.setattr(create, "prepare_forks", lambda: False)
    monkeypatch.setattr(command, "_exit_at_sigterm", lambda: None)
    for module in (command, up):
        monkeypatch.setattr(module, "run_on_folders", lambda _folder, shape, *_: options.update(shape))
    return options


def run(line="server d", code=0, **variables):
    done = CliRunner().invoke(main, line.split(), env={f"MINIO_{name}": value for name, value in variables.items()})
    assert done.exit_code == code, done.output
    return done.output


def config(folder="d"):
    return load(Path(folder, FILE_NAME))


def root():
    return read_credentials(Path("d/credentials.json"))


@pytest.mark.parametrize(
    ("word", "names"),
    [("d{9...11}", "d9 d10 d11"), ("d{09...10}", "d09 d10"), ("a{0...1}b{1...2}", "a0b1 a0b2 a1b1 a1b2")],
)
def test_ranges_are_expanded(word, names):
    assert [folder.name for folder in expand([word])] == names.split()


@pytest.mark.parametrize(("folders", "shape"), [("d1", (1, 1, 1)), ("d1 d2", (1, 2, 2)), ("d{1...4}", (3, 4, 3))])
def test_each_folder_is_a_disk(folders, shape):
    assert ("keeps one copy" in run(f"minio server {folders} --quiet")) == (folders == "d1")
    made = config("d1")
    assert (len(made.member), len(made.chunkd), made.copies, made.s3.like_minio) == (*shape, True)
    for nodes in (made.member, made.chunkd):
        assert [made.path(node.directory).parent.name for node in nodes] == ["d1", "d2", "d3", "d4"][: len(nodes)]
    assert "trilith disk add" in run(f"server {folders} new", code=1)
    assert "trilith disk add" in run(f"server new {folders}", code=1)


@pytest.mark.parametrize(
    ("words", "variables", "reason"),
    [
        ("d{1..4}", {}, "three dots"),
        ("d{4...1}", {}, "rising"),
        ("d{1...999999999}", {}, "at most 64"),
        ("d d/e", {}, "inside another"),
        ("http://node{1...4}/d", {}, "trilith autojoin"),
        ("d --address nine", {}, "HOST:PORT"),
        ("d", {"DEFAULT_BUCKETS": "Photos"}, "lower-case"),
        ("d", {"DEFAULT_BUCKETS": "photos:open"}, "download"),
        ("d", {"BROWSER": "perhaps"}, "on or off"),
    ],
)
def test_bad_input_is_refused_before_anything_is_made(words, variables, reason):
    assert reason in run(f"server {words}", code=1, **variables)
    assert not any(Path().iterdir())


@pytest.mark.parametrize("line", ["up d", "init d", "up e --disk d"])
def test_no_other_command_makes_a_cluster_on_a_drive_of_minio(line):
    Path("d/.minio.sys").mkdir(parents=True)
    assert "`trilith server " in run(line, code=1)
    assert sorted(map(str, Path().rglob("*"))) == ["d", "d/.minio.sys"]


@pytest.mark.parametrize(
    ("words", "variables", "wanted"),
    [
        ("", {}, ("::", 9000, "127.0.0.1", 0)),
        ("--address [::1]:81 --console-address :82", {"ADDRESS": ":1"}, ("::1", 81, "::", 82)),
        ("", {"API_PORT_NUMBER": "81", "CONSOLE_ADDRESS": "localhost:82"}, ("::", 81, "localhost", 82)),
        ("--console-address :82", {"BROWSER": "off"}, ("::", 9000, "127.0.0.1", 0)),
    ],
)
def test_the_addresses_count_for_one_start(started, words, variables, wanted):
    run(f"server d {words}", **variables)
    assert tuple(started[name] for name in ("listen", "port", "admin_listen", "admin_port")) == wanted
    assert config().api[0].object_listen == f"127.0.0.1:{wanted[1]}"


def test_the_root_key_follows_the_variables_and_never_returns_to_the_default():
    assert "everybody knows" in run()
    assert root() == Credentials("minioadmin", "minioadmin")
    assert "has changed" in run(ACCESS_KEY="minioadmin", SECRET_KEY="older-names")
    assert root() == Credentials("minioadmin", "older-names")
    Path("password").write_text("from-a-file\r\n", "utf-8-sig")
    Path("env").write_text('# the key\nexport MINIO_ROOT_USER="minioadmin"\nMINIO_ROOT_PASSWORD_FILE=password\n')
    run(CONFIG_ENV_FILE="env", ROOT_USER="loses")
    assert "root key" not in run()
    assert root() == Credentials("minioadmin", "from-a-file")


def test_the_root_user_keeps_its_name_which_identifies_the_account():
    run(ROOT_USER="shop", ROOT_PASSWORD="long-secret")
    assert "MINIO_ROOT_USER=shop" in run(code=1, ROOT_USER="other", ROOT_PASSWORD="other-secret")
    assert root() == Credentials("shop", "long-secret")


def test_an_incomplete_root_key_does_not_fall_back_to_the_default():
    assert "MINIO_ROOT_PASSWORD" in run(code=CommandExit.UNAUTHORISED, ROOT_USER="shop")
    assert "missing" in run(code=CommandExit.NOT_FOUND, ROOT_PASSWORD_FILE="missing")
    assert not any(Path().iterdir())


def test_unused_variables_are_named_without_their_values():
    given = {"REGION": "eu", "KMS_SECRET_KEY": "hush", "NOTIFY_REDIS_ENABLE": "on", "EMPTY": ""}
    assert "not used: MINIO_KMS_SECRET_KEY, MINIO_NOTIFY_REDIS_ENABLE\n" in run(**given)
    assert "not used: MINIO_KMS_SECRET_KEY, MINIO_NOTIFY_REDIS_ENABLE, MINIO_REGION;" in run("up d", **given)


def test_settings_and_the_certificate_come_and_go_with_their_sources():
    run()
    before = config()
    Path("certs").mkdir()
    Path("certs/public.crt").touch()
    assert "private.key" in run("server d -S certs", code=1)
    Path("certs/private.key").touch()
    ldap = {"SERVER_ADDR": "ldap:636", "USER_DN_SEARCH_BASE_DN": "ou=a,dc=x;ou=b,dc=x", "LOOKUP_BIND_DN": "cn=s"}
    ldap = {f"IDENTITY_LDAP_{name}": value for name, value in (ldap | {"LOOKUP_BIND_PASSWORD": "hush"}).items()}
    run("server d -S certs", REGION_NAME="eu", DOMAIN="minio", COMPRESSION_ENABLE="on", **ldap)
    now = config()
    assert (now.s3.region, now.s3.domains, now.compress) == ("eu", ("minio", "s3.localhost"), True)
    assert (now.ldap.urls, now.ldap.user_bases) == (("ldaps://ldap:636",), ("ou=a,dc=x", "ou=b,dc=x"))
    assert not Path("d", FILE_NAME).stat().st_mode & 0o077, "it has the password"
    assert Path(now.api[0].tls_cert).samefile("certs/public.crt")
    run()
    assert config() == before


def test_only_empty_folders_of_the_user_become_buckets():
    for name in ("photos", "Bad_Name", "full/of", ".cache", "lost+found"):
        Path("d", name).mkdir(parents=True)
    run()
    found = foreign_folders(config(), expand(["d"]))
    assert [[one.name for one in folders] for folders in found] == [["photos"], ["Bad_Name", "full"]]


def test_a_new_cluster_takes_copies_that_its_disks_can_keep():
    assert "needs as many disks" in run("init d --copies 4", code=1)
    run("init d --copies 1")
    assert (config().copies, len(config().chunkd)) == (1, 3)


def test_the_certificate_of_the_cluster_ends_plain_http_at_the_next_start(started, monkeypatch):
    monkeypatch.setattr(first_start, "listens_on_all_addresses", lambda port: port == 9000)
    run()
    assert "plain HTTP until you restart" in run("certificate renew s3.example.com --dir d")
    run("server d --console-address :82")
    assert (started["listen"], started["admin_listen"]) == ("127.0.0.1", "::")
    change_settings(config(), {"s3.public_operator": True}, write=True)
    run("server d --console-address :82")
    assert (started["admin_listen"], started["admin_port"]) == ("127.0.0.1", 82)
    run()
    assert started["admin_port"] is None


def test_a_public_url_is_refused_before_the_cluster_opens_to_hosts(monkeypatch):
    monkeypatch.setattr("api.cli.hosts.opening.listens_on_all_addresses", lambda _port: True)
    monkeypatch.setattr("api.cli.hosts.invite.open_to_hosts", lambda *_: pytest.fail("the cluster was opened"))
    for name in ("public.crt", "private.key"):
        Path(name).touch()
    run("server d --certs-dir .")
    add = "host add --address 127.0.0.2 --public-url https://s3.example.com --dir d"
    assert "`trilith certificate set" in run(add, code=1)
    assert "BadKeys" in run(f"{add} --tls-cert public.crt --tls-key private.key", code=1)
