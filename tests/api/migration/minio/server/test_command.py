"""What `trilith server` makes of its arguments and variables. No process is started."""

from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import asdict

from api.cli.main import main
from api.host import first_start
from api.host import run as up
from api.migration.minio import run_server as command
from api.migration.minio.server.folders import expand_folder_arguments, find_subfolders_not_made_by_cluster
from api.operator.minio.config.stored import write_stored_variables
from cluster.config import FILE_NAME, load
from cluster.exit_codes import CommandExit
from cluster.identity import Credentials, read_credentials
from cluster.local import create
from cluster.local.endpoints import Endpoints
from cluster.local.settings import change_settings

pytestmark = pytest.mark.usefixtures("started")


@pytest.fixture
def started(monkeypatch, tmp_path):
    """The options with which the host would have run."""
    options = {}
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(command, "export_startup_variables", lambda _variables: None)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(create, "_prepare_node_folders", lambda *_, **__: None)
    monkeypatch.setattr(create, "preload_modules_for_fork", lambda: False)
    monkeypatch.setattr(command, "_exit_at_sigterm", lambda: None)
    monkeypatch.setattr(up, "_run_nodes_with_restarts", lambda spec, *_: options.update(asdict(spec)))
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
    [
        ("d{9...11}", "d9 d10 d11"),
        ("sd{b...d}", "sdb sdc sdd"),
        ("d{09...10}", "d09 d10"),
        ("a{0...1}b{1...2}", "a0b1 a0b2 a1b1 a1b2"),
    ],
)
def test_ranges_are_expanded(word, names):
    assert [folder.name for folder in expand_folder_arguments([word])] == names.split()


@pytest.mark.parametrize(("folders", "shape"), [("d1", (1, 1, 1)), ("d1 d2", (1, 2, 2)), ("d{1...4}", (3, 4, 3))])
def test_each_folder_is_a_disk(folders, shape):
    assert ("keeps one copy" in run(f"minio server {folders} --quiet")) == (folders == "d1")
    made = config("d1")
    assert (len(made.member), len(made.chunkd), made.copies, made.s3.like_minio) == (*shape, True)
    for nodes in (made.member, made.chunkd):
        assert [made.path(node.directory).parent.name for node in nodes] == ["d1", "d2", "d3", "d4"][: len(nodes)]
    assert made.coded == ("2+2" if len(made.chunkd) == 4 else "")


@pytest.mark.parametrize(
    ("words", "variables", "reason"),
    [
        ("d{1..4}", {}, "three dots"),
        ("d{4...1}", {}, "ascending"),
        ("d{1...999999999}", {}, "at most 64"),
        ("d d/e", {}, "inside another"),
        ("http://node{1...4}/d", {}, "trilith autojoin"),
        ("d --address nine", {}, "HOST:PORT"),
        ("d", {"DEFAULT_BUCKETS": "Photos"}, "lower-case"),
        ("d", {"DEFAULT_BUCKETS": "photos:open"}, "download"),
        ("d", {"BROWSER": "perhaps"}, "on or off"),
        ("d --interface eth0", {}, "--address"),
        ("d", {"API_ROOT_ACCESS": "off"}, "cannot be honored"),
        ("d", {"KMS_KES_ENDPOINT": "https://kes.test"}, "cannot be honored"),
        ("d", {"POLICY_PLUGIN_URL": "https://opa.test"}, "cannot be honored"),
        ("d", {"AUDIT_KAFKA_ENABLE_a": "on"}, "cannot be honored"),
        ("d", {"NOTIFY_POSTGRES_ENABLE_a": "on"}, "cannot be honored"),
        ("d", {"API_OBJECT_MAX_VERSIONS": "10"}, "cannot be honored"),
        ("d", {"API_STALE_UPLOADS_EXPIRY": "1h30x"}, "a duration"),
        ("d", {"API_REQUESTS_MAX": "many"}, "a number"),
        ("d", {"DISTRIBUTED_MODE_ENABLED": "yes"}, "autojoin"),
        ("d", {"SCHEME": "https", "CERTS_DIR": "certs"}, "public.crt"),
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


def test_limits_follow_their_variables_and_a_missing_feature_does_not_stop_an_existing_server():
    run(API_STALE_UPLOADS_EXPIRY="1h30m0s", API_REQUESTS_MAX="40", API_GZIP_OBJECTS="off")
    assert (config().timings.upload_abandoned_s, config().limits.requests_in_flight_max) == (5400, 40)
    assert "warning: MINIO_API_GZIP_OBJECTS cannot be honored" in run(API_GZIP_OBJECTS="on", API_REQUESTS_MAX="0")
    assert (config().timings.upload_abandoned_s, config().limits.requests_in_flight_max) == (604800, 512)


@pytest.mark.parametrize(
    ("written", "warns"),
    [
        ("sesame-12 # new", True),
        ('"sesame-12"#new', True),
        ("# sesame-12", True),
        ("sesame#12", False),
        ("'sesame #12'", False),
    ],
)
def test_a_trailing_comment_is_part_of_the_value_as_in_minio_and_causes_a_warning(written, warns):
    Path("env").write_text(f"MINIO_ROOT_PASSWORD={written}\r\n")
    said = run(CONFIG_ENV_FILE="env", ROOT_USER="shop")
    assert ("MINIO_ROOT_PASSWORD seems to end" in said, "sesame" in said) == (warns, False)
    assert root().secret_key == written.strip("'")


def test_a_server_without_root_variables_gets_a_random_key_and_names_the_command_that_prints_it():
    assert "trilith key show-root --dir" in run()
    first = root()
    run("server other")
    assert read_credentials(Path("other/credentials.json")).secret_key != first.secret_key
    assert run("key show-root --dir d").split()[2::3] == [first.access_key, first.secret_key]
    run()
    assert root() == first


def test_a_server_with_the_well_known_password_starts_only_if_the_owner_names_a_key(started):
    assert "everybody knows" in run(ROOT_USER="minioadmin", ROOT_PASSWORD="minioadmin")
    started.clear()
    for line in ("server d", "up d"):
        assert "Set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD" in run(line, code=CommandExit.UNAUTHORISED)
    assert not started
    run(ROOT_USER="shop", ROOT_PASSWORD="a-new-secret")
    run()
    assert root() == Credentials("shop", "a-new-secret", "minioadmin")


def test_the_root_key_follows_the_variables_and_stays_without_them():
    run(ROOT_USER="minioadmin", ROOT_PASSWORD="minioadmin")
    assert "has changed" in run(ACCESS_KEY="minioadmin", SECRET_KEY="older-names")
    assert root() == Credentials("minioadmin", "older-names")
    Path("password").write_text("from-a-file\r\n", "utf-8-sig")
    Path("env").write_text('# the key\nexport MINIO_ROOT_USER="minioadmin"\nMINIO_ROOT_PASSWORD_FILE=password\n')
    run(CONFIG_ENV_FILE="env", ROOT_USER="loses")
    assert "root key" not in run()
    assert root() == Credentials("minioadmin", "from-a-file")


def test_a_renamed_root_keeps_its_account():
    for user, account in (("shop", ""), ("other", "shop"), ("third!", "shop"), ("shop", "")):
        run(ROOT_USER=user, ROOT_PASSWORD="long-secret")
        assert root() == Credentials(user, "long-secret", account)
    assert "account" not in Path("d/credentials.json").read_text(), "earlier releases refuse that field"


def test_no_variable_undoes_a_rotation():
    run(ROOT_USER="shop", ROOT_PASSWORD="leaked-secret")
    run("key rotate-root --dir d")
    rotated = root().secret_key
    for user in ("shop", "renamed"):
        assert "rotate-root` has replaced it" in run(ROOT_USER=user, ROOT_PASSWORD="leaked-secret")
        assert (root().access_key, root().secret_key) == (user, rotated)
    run(ROOT_USER="shop", ROOT_PASSWORD="a-new-secret")
    assert root() == Credentials("shop", "a-new-secret")


def test_a_new_password_that_cannot_apply_to_all_hosts_is_refused(monkeypatch):
    run(ROOT_USER="shop", ROOT_PASSWORD="leaked-secret")
    monkeypatch.setattr(command.settings, "is_reachable_by_other_hosts", lambda _config: True)
    run(ROOT_USER="shop", ROOT_PASSWORD="leaked-secret")
    said = run(ROOT_USER="shop", ROOT_PASSWORD="a-new-secret", code=CommandExit.UNAUTHORISED)
    assert "trilith key rotate-root" in said
    run("key rotate-root --dir d")
    assert "is ignored" in run(ROOT_USER="shop", ROOT_PASSWORD="leaked-secret")
    assert "is ignored" not in run(ROOT_USER="shop", ROOT_PASSWORD=root().secret_key)


def test_values_are_read_as_minio_reads_them():
    image = {"ROOT_USER_FILE": "access_key", "KMS_SECRET_KEY_FILE": "kms_master_key", "CONFIG_ENV_FILE": "config.env"}
    run(**image, DOMAIN="localhost:9000,https://S3.Example.com/", SITE_REGION="Home_Lab")
    assert (config().s3.domains[:2], config().s3.region) == (("localhost", "s3.example.com"), "Home_Lab")
    for password in ("four words in a row", "long-enough\n", "пароль", "x" * 200):
        run(ROOT_USER="shop\n", ROOT_PASSWORD=password, ROOT_PASSWORD_FILE="missing", CONFIG_ENV_FILE="missing")
        assert (root().access_key, root().secret_key) == ("shop", password.strip())
    assert "missing" in run(code=CommandExit.NOT_FOUND, CONFIG_ENV_FILE="missing")


def test_options_are_read_as_minio_reads_them(started):
    Path("v1").write_text("version: v1\naddress: ':81'\nrootUser: shop\nrootPassword: 01234567\npools: [[d]]")
    Path("v2").write_text("version: v2\naddress: ':81'\npools:\n- args: [d]\n  set-drive-count: 1")
    for line in (
        "server -address=:81 d --json=true",
        "minio --quiet -C home --certs-dir certs server d -address :81",
        "server --idle-timeout 30s --sftp=address=:22 --address :81 d",
        f"server http://127.0.0.1:81{Path.cwd()}/d --address :81",
        "server --config v1",
        "server --config v2",
    ):
        assert ("not used: --idle-timeout, --sftp" in run(line)) == ("sftp" in line)
        assert (started.pop("port"), [*Path().glob("*/")]) == (81, [Path("d")]), line
    assert root().secret_key == "01234567"


def test_the_variable_chooses_the_folders_unless_the_arguments_have_a_cluster():
    run("server e", VOLUMES="d")
    assert "not used: MINIO_VOLUMES" in run("server d", VOLUMES="e")
    assert not Path("e").exists()


def test_protecting_variables_are_obeyed():
    hook = {"ENABLE_a": "on", "ENDPOINT_a": "https://log.test/in", "AUTH_TOKEN_a": "Splunk 1"}
    given = {f"AUDIT_WEBHOOK_{name}": value for name, value in hook.items()} | {"WORM": "off"}
    run("server d{1...8}", **given, BROWSER_SESSION_DURATION="1h30m", STORAGE_CLASS_STANDARD="EC:3")
    made = config("d1")
    assert (made.coded, made.timings.console_session_s, made.audit.reads) == ("5+3", 5400, True)
    assert made.audit.webhook == "https://$authorization:Splunk%201@log.test/in"
    assert "EC:4 cannot be honored" in run("server d{1...8}", code=1, STORAGE_CLASS_STANDARD="EC:4")


def test_copies_below_the_storage_class_are_refused_before_the_server_is_created():
    assert "EC:2 cannot be honored" in run("server d{1...4} --copies 2", code=1, STORAGE_CLASS_STANDARD="EC:2")
    assert not Path("d1/cluster.toml").exists()


def test_a_variable_wins_over_a_stored_key_for_as_long_as_it_is_set():
    run()
    write_stored_variables(config(), {"MINIO_SITE_REGION": "stored"})
    change_settings(config(), {"s3.region": "by-hand"}, write=True)
    for variables, region in (({}, "by-hand"), ({"REGION": "given"}, "given"), ({}, "stored")):
        run(**variables)
        assert config().s3.region == region


def test_an_incomplete_root_key_does_not_fall_back_to_the_default():
    assert "MINIO_ROOT_PASSWORD" in run(code=CommandExit.UNAUTHORISED, ROOT_USER="shop")
    assert "missing" in run(code=CommandExit.NOT_FOUND, ROOT_PASSWORD_FILE="missing")
    assert not any(Path().iterdir())


def test_unused_variables_are_named_without_their_values():
    run()
    given = {"REGION": "eu", "LICENSE": "hush", "NOTIFY_MQTT_ENABLE": "on", "EMPTY": ""}
    assert "not used: MINIO_LICENSE, MINIO_NOTIFY_MQTT_ENABLE\n" in run(**given)
    assert "not used: MINIO_LICENSE, MINIO_NOTIFY_MQTT_ENABLE, MINIO_REGION;" in run("up d", **given)


def test_settings_and_the_certificate_come_and_go_with_their_sources():
    run()
    before = config()
    Path("certs").mkdir()
    Path("certs/public.crt").touch()
    assert "private.key" in run("server d -S certs", code=1)
    Path("certs/private.key").touch()
    Path("certs/CAs").mkdir()
    Path("certs/CAs/ldap.crt").touch()
    ldap = {"SERVER_ADDR": "ldap:636", "USER_DN_SEARCH_BASE_DN": "ou=a,dc=x;ou=b,dc=x", "LOOKUP_BIND_DN": "cn=s"}
    ldap = {f"IDENTITY_LDAP_{name}": value for name, value in (ldap | {"LOOKUP_BIND_PASSWORD": "hush"}).items()}
    run("server d -S certs", REGION_NAME="eu", DOMAIN="minio", COMPRESSION_ENABLE="on", **ldap)
    now = config()
    assert (now.s3.region, now.s3.domains, now.compress) == ("eu", ("minio", "s3.localhost"), True)
    assert (now.ldap.urls, now.ldap.user_bases) == (("ldaps://ldap:636",), ("ou=a,dc=x", "ou=b,dc=x"))
    assert not Path("d", FILE_NAME).stat().st_mode & 0o077, "it has the password"
    assert Path(now.outbound.ca_folder).samefile("certs/CAs")
    assert Path(now.api[0].tls_cert).samefile("certs/public.crt")
    run()
    assert config() == before


def test_only_empty_folders_of_the_user_become_buckets(monkeypatch):
    made = []

    def find(*folders, **options):
        found = find_subfolders_not_made_by_cluster(*folders, **options)
        made.append([[one.name for one in kind] for kind in found])
        return found

    monkeypatch.setattr(command, "find_subfolders_not_made_by_cluster", find)
    for name in ("photos", "audit", "Bad_Name", "full/of", ".cache", "lost+found"):
        Path("d", name).mkdir(parents=True)
    run()
    assert made.pop() == [["audit", "photos"], ["Bad_Name", "full"]]
    run()
    assert made.pop() == [["photos"], ["Bad_Name", "full"]], "from now on, `audit` is the folder of the audit log"


def test_a_new_cluster_takes_copies_that_its_disks_can_keep():
    assert "needs at least that many disks" in run("init d --copies 4", code=1)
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


def test_a_console_that_other_machines_reach_gets_the_certificate_too(started, monkeypatch):
    monkeypatch.setattr(first_start, "listens_on_all_addresses", lambda port: port in (9000, 82))
    monkeypatch.setattr(
        first_start,
        "read_endpoints",
        lambda _: Endpoints(object="http://127.0.0.1:9000", operator="http://127.0.0.1:82"),
    )
    run("server d --console-address :82", BROWSER_REDIRECT_URL="https://a.example/ui/", BROWSER_REDIRECT="off")
    assert (config().s3.console_url, config().s3.console_redirect) == ("https://a.example/ui/", "off")
    run("certificate renew s3.example.com --dir d")
    assert config().s3.public_operator


def test_a_public_url_is_refused_before_the_cluster_opens_to_hosts(monkeypatch):
    monkeypatch.setattr("api.host.joining.opening.listens_on_all_addresses", lambda _port: True)
    monkeypatch.setattr(
        "api.cli.hosts.invite.open_cluster_to_other_hosts", lambda *_: pytest.fail("the cluster was opened")
    )
    for name in ("public.crt", "private.key"):
        Path(name).touch()
    run("server d --certs-dir .")
    add = "host add --address 127.0.0.2 --public-url https://s3.example.com --dir d"
    assert "`trilith certificate set" in run(add, code=1)
    assert "BadKeys" in run(f"{add} --tls-cert public.crt --tls-key private.key", code=1)
