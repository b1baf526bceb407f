"""The commands of the pages in docs/use and docs/access, run as they are printed."""

import json
import re

import pytest

from tests.clients import slapd
from tests.clients.vault import Vault
from tests.driver import NEEDED
from tests.manual import ROOT, runs, steps
from tests.polling import block_until
from tests.probe.transcripts import Terminal, on_cluster, printed_key

pytestmark = pytest.mark.probe

CLIENTS, CONSOLE, EDGE, EVENTS, LIFECYCLE, SNAPSHOTS, TRANSACTIONS = (
    f"docs/use/{name}.md" for name in ("clients", "console", "edge", "events", "lifecycle", "snapshots", "transactions")
)
ENCRYPTION, SECURITY, SHARING, SIGN_ON, USERS = (
    f"docs/access/{name}.md" for name in ("encryption", "security", "sharing", "single-sign-on", "users")
)
PHOTOS = "echo cat > cat.jpg && trilith bucket add photos && trilith put cat.jpg photos"


@pytest.fixture
def terminal(folder):
    with on_cluster(folder) as made:
        yield made


def save_json_files(page, folder):
    text = (ROOT / page).read_text("utf-8")
    for name, content in re.findall(r"`(\w+\.json)`(?:(?!```).)*```json\n(.*?)```", text, re.DOTALL):
        (folder / name).write_text(content)


@runs(CLIENTS, "Clients", "Copy and synchronize files")
def test_clients(terminal):
    terminal.prepare("mkdir site && echo hello > site/index.html && touch site/draft.tmp")
    terminal.prepare("echo cat > cat.jpg && trilith bucket add photos")
    terminal.replace |= {"ID=...": "ID=$AWS_ACCESS_KEY_ID", "KEY=...": "KEY=$AWS_SECRET_ACCESS_KEY"}
    terminal.follow(CLIENTS, "Clients", "Copy and synchronize files")
    assert terminal.prepare("trilith cat photos/cat.jpg") == "cat\n"


@NEEDED
@runs(CLIENTS, "The `trilith` command on your computer")
@runs(EDGE, "Edge cache", "Serve public reads without the origin")
@runs(CONSOLE)
def test_another_machine_logs_in_and_runs_an_edge(site):
    server, remote = site.hosts(2)
    server.init("--apis=1", "--public-url", f"https://{server.address}:9000")
    server.up()
    replace = {"s3.example.com": server.address, "/var/cache/trilith": "cache"}
    with (
        Terminal(site.mode.root / "host", env={"TRILITH_DIR": str(server.folder)}, enter=server.enter) as host,
        Terminal(site.mode.root / "remote", replace, enter=remote.enter) as other,
    ):
        printed = "".join(map(host.type, steps(CLIENTS, "trilith settings set")))
        other.replace["sha256//..."] = re.search(r"sha256//\S+", printed)[0]
        login, status = steps(CLIENTS, "trilith login")
        other.log_in(login, *printed_key(printed))
        other.type(status)

        add, run = steps(EDGE, "Edge cache")
        other.replace["TOKEN=..."] = "TOKEN=" + re.search(r"trilith\S{40,}", host.type(add))[0]
        other.prepare(
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=edge"
            f" -addext subjectAltName=IP:{remote.address} -out edge.pem -keyout edge.key"
        )
        other.type(run)
        host.prepare("trilith bucket add blog --access public-read", "echo hello | trilith put - blog/page")
        host.follow(EDGE, "Serve public reads without the origin")
        get = f"curl --silent --include --cacert ../remote/edge.pem https://{remote.address}/blog/page"
        assert block_until(lambda: host.prepare(get), lambda got: "\nage:" in got.lower()).endswith("hello\n")
        host.follow(CONSOLE)


@pytest.mark.clients
@runs(EVENTS, "Send notifications to a webhook", "Targets", "Follow the change feed")
def test_events(terminal, webhook):
    terminal.replace |= dict.fromkeys(("https://example.com/hook", "http://app:8000/hook"), webhook.url)
    terminal.prepare(PHOTOS, "trilith user add ann")
    terminal.prepare("mc alias set trilith $AWS_ENDPOINT_URL $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY")
    *_, printed = map(terminal.type, steps(EVENTS, "Follow the change feed"))
    assert '"2026/cat.jpg"' in printed
    terminal.follow(EVENTS, "Send notifications to a webhook", "Targets")
    terminal.prepare("trilith put cat.jpg photos/new.jpg")
    block_until(lambda: sum(b"new.jpg" in body for body in webhook.bodies) >= 2)


@runs(LIFECYCLE)
def test_lifecycle(terminal):
    terminal.prepare("trilith bucket add logs && echo started | trilith put - logs/app/1.log")
    terminal.follow(LIFECYCLE, "trilith lifecycle plan", "Object Lock (WORM)")
    terminal.prepare("trilith bucket add videos && trilith class add STANDARD_IA")
    terminal.follow(LIFECYCLE, "trilith lifecycle set")


@runs(SNAPSHOTS)
def test_snapshots(terminal):
    terminal.follow(SNAPSHOTS)


@runs(TRANSACTIONS)
def test_transactions(terminal):
    terminal.prepare(PHOTOS)
    terminal.follow(TRANSACTIONS, "Run a transaction", "Search for objects", "Rename an object", "Inventory reports")
    terminal.prepare("trilith stat reports/2026/final.csv")


@runs(ENCRYPTION, "Encryption at rest", "Encrypt existing objects", "KMS keys")
def test_encryption(terminal):
    terminal.prepare(PHOTOS)
    terminal.follow(ENCRYPTION, "Encryption at rest", "Encrypt existing objects", "KMS keys")


@pytest.mark.clients
@runs(ENCRYPTION, "vault secrets")
def test_a_key_in_vault(terminal, tmp_path):
    with Vault(tmp_path) as vault:
        ca, certificate = tmp_path / "server.crt", tmp_path / "client.pem"
        terminal.prepare(
            f"export VAULT_ADDR={vault.url} VAULT_TOKEN={vault.root} VAULT_CACERT={ca}",
            f"export VAULT_CLIENT_CERT={certificate} VAULT_CLIENT_KEY={certificate}",
        )
        terminal.replace["https://vault.example.com:8200"] = f"{vault.url} --vault-ca {ca} --vault-cert {certificate}"
        terminal.follow(ENCRYPTION, "vault secrets")
        terminal.prepare("date > pay", "aws s3 cp pay s3://default/ --sse aws:kms --sse-kms-key-id payroll")
        terminal.prepare("trilith kms rotate payroll", "trilith cat default/pay | cmp - pay")


@runs(SECURITY)
def test_security(terminal):
    terminal.prepare("unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY")
    terminal.follow(SECURITY)


@runs(SHARING)
def test_sharing(terminal, folder):
    save_json_files(SHARING, folder)
    terminal.prepare(PHOTOS, "trilith put cat.jpg photos/2026/", "mkdir public && touch public/{index,404}.html")
    terminal.follow(SHARING)


@pytest.mark.clients
@runs(SIGN_ON)
def test_ldap_and_temporary_credentials(terminal, folder, tmp_path):
    with slapd.Slapd(tmp_path) as directory:
        here = f'urls = ["ldaps://127.0.0.1:{directory.port}"]\nca_file = "{tmp_path}/server.crt"'
        (folder / "ldap.toml").write_text(re.sub("urls = .*", here, slapd.MANUAL))
        (folder / "password.txt").write_text(slapd.PASSWORD)
        terminal.replace["https://s3.example.com:9000"] = "$AWS_ENDPOINT_URL"
        _, person, of_ldap, of_key = map(terminal.type, steps(SIGN_ON))
    assert "AmazonS3ReadOnlyAccess" in person
    assert "<SessionToken>" in of_ldap
    assert json.loads(of_key)["Credentials"]["SessionToken"]


@runs(USERS)
def test_users(terminal, folder):
    save_json_files(USERS, folder)
    terminal.follow(USERS)
