"""Keys in the transit engine of a real Vault, with TLS, a restart, a standby, lost keys, and each kind of login."""

import json
import shutil
import threading
from base64 import urlsafe_b64encode
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import trio

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.kms import problems, vault_state
from api.core.kms import vault as client
from api.core.kms.material import VaultSharedState
from api.core.kms.service import KeyService
from api.steward.rewrapping import Rewrapping
from cluster.errors import Unavailable
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.queries.named_keys import GetNamedKey
from tests.api.core.kms.keyed_cluster import Keyed, get, put, under
from tests.api.host.backup.site import running_site
from tests.api.whole_cluster import refused, running_cluster
from tests.clients.vault import USE, Vault
from tests.polling import TIMEOUT_S, until

pytestmark = [
    pytest.mark.clients,
    pytest.mark.skipif(not shutil.which("vault"), reason="needs vault on PATH; conda-forge has it"),
]

UNAVAILABLE = "ServiceUnavailable"
UNUSABLE = "KMS.KMSInvalidStateException"


class ClusteredVault(Vault):
    """A server with Raft, which joins `leader` if there is one."""

    def __init__(self, folder, leader=None):
        folder.mkdir()
        super().__init__(folder)
        join = ""
        if leader:
            for name in ("server.crt", "server.key", "client.crt", "client.key", "client.pem"):
                shutil.copy(leader.folder / name, folder)
            self.ca, self.root, self.unseal_key = leader.ca, leader.root, leader.unseal_key
            join = f"""retry_join {{
                leader_api_addr = "{leader.url}"
                leader_ca_cert_file = "server.crt"
                leader_client_cert_file = "client.crt"
                leader_client_key_file = "client.key"
            }}"""
        self.storage = f"""
            api_addr = "{self.url}"
            cluster_addr = "https://127.0.0.1:{self.third_port}"
            storage "raft" {{
                path = "."
                {join}
            }}"""

    def declare(self):
        super().declare()
        self.call("sys/mounts", method="GET")


@pytest.fixture
def vault(tmp_path):
    with Vault(tmp_path) as server:
        server.add_key()
        yield server


@pytest.fixture(autouse=True)
def _probe_each_time(monkeypatch):
    for name in ("PROBE_CACHE_S", "FAILED_PROBE_CACHE_S"):
        monkeypatch.setattr(problems, name, 0)


async def findings(keyed):
    """The severity and text of each finding about the key."""
    found = (await keyed.done("GET", "/status"))["findings"]
    return "\n".join(f"{one['severity']}: {one['text']}" for one in found if "the key pay" in one["text"])


async def test_objects_need_vault_and_survive_its_restart_and_a_rotation(vault: Vault) -> None:
    async with running_cluster() as cluster:
        keyed, token = Keyed(cluster), vault.token("rotate")
        root = keyed.root
        tls = ("--vault-ca", str(vault.folder / "server.crt"), "--vault-cert", str(vault.folder / "client.pem"))
        for more, secret in ((tls[2:], token), (tls[:2], token), (tls, "wrong"), ((*tls, "--vault-key", "x"), token)):
            done = await keyed.trilith("kms", "add", "pay", "--vault", vault.url, *more, env={"VAULT_TOKEN": secret})
            assert (done.exit_code, "VaultUnusable" in done.stderr, token in done.output) == (1, True, False)
        done = await keyed.trilith("kms", "add", "pay", "--vault", vault.url, *tls, env={"VAULT_TOKEN": token})
        assert f"  in Vault at {vault.url}: transit/pay\n" in done.stdout, done.output
        assert await put(root, "k", under("pay", team="blue")) == await get(root, "k") == ""
        assert (await keyed.version("k")).encryption.key.sealed.startswith(b"vault:v1:")

        vault.kill()
        assert await get(root, "k") == await put(root, "new", under("pay")) == UNAVAILABLE
        status = await keyed.done("GET", "/status")
        assert status["state"] == "degraded"
        assert any(reason.startswith("the key pay cannot be used: Vault at") for reason in status["reasons"])
        refused(await keyed.operator("POST", "/kms/pay/rotate"), 503, "VaultUnavailable")
        await trio.to_thread.run_sync(vault.start)
        assert (await get(root, "k"), await get(root, "new")) == ("", "NoSuchKey")
        await until(lambda: keyed.done("GET", "/status"), lambda found: not found["encryption"]["problems"])

        assert (await keyed.done("POST", "/kms/pay/rotate"))["warning"] is None
        vault.call("sys/seal")
        assert await get(root, "k") == UNAVAILABLE
        await keyed.rewrap()
        assert (await keyed.done("GET", "/kms/pay"))["outdated"] == 1
        vault.declare()
        await keyed.rewrap()
        assert (await keyed.done("GET", "/kms/pay"))["outdated"] == 0
        vault.call("transit/keys/pay/config", {"min_decryption_version": 2})
        assert await get(root, "k") == ""
        vault.call("transit/keys/pay/rotate")
        vault.call("transit/keys/pay/config", {"min_decryption_version": 3})
        assert await get(root, "k") == UNUSABLE


async def test_a_token_is_renewed_or_replaced_and_a_role_logs_in_again(vault: Vault) -> None:
    async with running_cluster() as cluster:
        keyed, apps, token = Keyed(cluster), cluster.apps, vault.token("use")
        await keyed.add("pay", vault=vault.access(token))
        assert await put(keyed.root, "k", under("pay")) == ""
        assert "credentials are not allowed to rotate" in (await keyed.done("POST", "/kms/pay/rotate"))["warning"]
        assert "last_renewal" not in vault.call("auth/token/lookup", {"token": token})["data"]
        await Rewrapping(apps.meta, apps.keys, cluster.config.timings).renew_vault_tokens()
        assert "last_renewal" in vault.call("auth/token/lookup", {"token": token})["data"]
        vault.call("auth/token/revoke", {"token": token})
        assert await get(keyed.root, "k") == UNAVAILABLE
        await keyed.done("PUT", "/kms/pay", {"vault": {"secret": vault.token("use")}})
        assert await get(keyed.root, "k") == ""

        role_id, secret_id = vault.add_role(), vault.secret_id()
        await keyed.done("PUT", "/kms/pay", {"vault": {"role_id": role_id, "secret": secret_id}})
        assert await get(keyed.root, "k") == ""
        vault.call("sys/leases/revoke-prefix/auth/approle/login")
        assert await get(keyed.root, "k") == ""


async def test_a_key_moves_only_to_a_place_that_has_the_same_key(vault: Vault) -> None:
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        await keyed.add("pay", vault=vault.access(vault.token("use")))
        assert await put(keyed.root, "k", under("pay")) == ""
        vault.call("transit/keys/pay/config", {"exportable": True, "allow_plaintext_backup": True})
        for mount in ("other", "copy"):
            vault.call(f"sys/mounts/{mount}", {"type": "transit"})
        vault.call("other/keys/pay")
        vault.call("copy/restore", vault.call("transit/backup/pay", method="GET")["data"])
        answer = await keyed.operator("PUT", "/kms/pay", {"vault": {"mount": "other", "secret": vault.root}})
        refused(answer, 400, "VaultUnusable")
        await keyed.done("PUT", "/kms/pay", {"vault": {"mount": "copy", "secret": vault.root}})
        assert await get(keyed.root, "k") == ""
        vault.call("sys/remount", {"from": "copy", "to": "moved"})
        await until(lambda: get(keyed.root, "k"), lambda code: code == UNAVAILABLE)
        await until(
            lambda: keyed.operator("PUT", "/kms/pay", {"vault": {"mount": "moved"}}), lambda found: found.status == 200
        )
        assert await get(keyed.root, "k") == ""


async def test_an_ended_secret_id_costs_one_login_of_all_processes_and_a_new_one_works(vault, monkeypatch):
    monkeypatch.setattr(client, "LOGIN_PAUSE_S", 0)
    vault.call("sys/audit/file", {"type": "file", "options": {"file_path": str(vault.folder / "audit")}})
    async with running_cluster() as cluster, trio.open_nursery() as running:
        keyed, role_id, secret_id = Keyed(cluster), vault.add_role(), vault.secret_id()
        await keyed.add("pay", vault=vault.access(secret_id, role_id=role_id))
        assert await put(keyed.root, "k", under("pay")) == ""
        encryption = (await keyed.version("k")).encryption
        processes = [KeyService(cluster.apps.meta, cluster.apps.sealer) for _ in range(8)]
        for process in processes:
            await running.start(process.run)

        async def read_everywhere():
            failures = []

            async def read(process):
                try:
                    await process.unwrap(encryption, Call(Principal("r", "root"), trio.current_time() + TIMEOUT_S, ""))
                except Unavailable as error:
                    failures.append(error.message)

            async with trio.open_nursery() as nursery:
                for process in processes:
                    nursery.start_soon(read, process)
            return failures

        assert await read_everywhere() == []
        vault.call("auth/approle/role/store/secret-id/destroy", {"secret_id": secret_id})
        vault.call("sys/leases/revoke-prefix/auth/approle/login")
        for _ in range(6):
            assert ["a valid secret id" in failure for failure in await read_everywhere()] == [True] * 8
            assert await get(keyed.root, "k") == UNAVAILABLE
        logged = [json.loads(line) for line in (vault.folder / "audit").read_text().splitlines()]
        assert (
            sum((one["type"], one["request"]["path"]) == ("request", "auth/approle/login") for one in logged) == 9 + 1
        )
        assert "--vault-role-id" in await findings(keyed)
        await keyed.done("PUT", "/kms/pay", {"vault": {"role_id": role_id, "secret": vault.secret_id()}})
        assert (await read_everywhere(), await get(keyed.root, "k"), await findings(keyed)) == ([], "", "")
        running.cancel_scope.cancel()


@pytest.mark.parametrize("loss", ["deleted", "recreated", "disabled", "disabled without a sample"])
async def test_a_lost_key_fails_status_check_and_reads_until_it_is_back(vault, loss):
    vault.call(
        "transit/keys/pay/config", {"exportable": True, "allow_plaintext_backup": True, "deletion_allowed": True}
    )
    async with running_cluster() as cluster:
        keyed, apps, timings = Keyed(cluster), cluster.apps, cluster.config.timings
        for name in ("other", "pay"):
            await keyed.add(name, vault=vault.access(vault.root))
            assert await put(keyed.root, name, under(name)) == ""
        vault.call("transit/keys/pay/rotate")
        assert await put(keyed.root, "newer", under("pay")) == await findings(keyed) == ""
        backup = vault.call("transit/backup/pay", method="GET")["data"]
        if loss.startswith("disabled"):
            vault.call("transit/keys/pay/config", {"min_decryption_version": 2})
        else:
            vault.call("transit/keys/pay", method="DELETE")
        if loss == "recreated":
            vault.call("transit/keys/pay")
        if loss.endswith("sample"):  # as an earlier release has stored the key
            meta = MetaCalls(apps.meta, timings)
            await vault_state._store_shared_state(
                meta, apps.sealer, (await meta.read(GetNamedKey("pay"))).key, VaultSharedState()
            )
            await Rewrapping(apps.meta, apps.keys, timings).add_missing_wrapped_key_samples()

        assert (await findings(keyed)).startswith("degraded: the key pay cannot be used: the Vault key 'pay' does not")
        assert (await get(keyed.root, "pay"), await get(keyed.root, "other")) == (UNUSABLE, "")
        refused(await cluster.get("/objects/pay"), 409, "NamedKeyUnusable")
        assert await put(keyed.root, "meanwhile", under("pay")) == (UNAVAILABLE if loss == "deleted" else UNUSABLE)
        code, output = await keyed.check()
        assert (code, "default/pay version null: cannot be decrypted: the Vault key" in output) == (8, True), output
        assert ("default/newer" in output) != loss.startswith("disabled")

        if loss == "recreated":
            for key in ("pay", "newer"):
                await keyed.root("DELETE", f"/default/{key}")
            await keyed.done("POST", "/kms/pay/rotate")
            assert await put(keyed.root, "pay", under("pay")) == ""
        else:
            vault.call("transit/restore", backup | {"force": True})
        assert (await findings(keyed), await get(keyed.root, "pay"), (await keyed.check())[0]) == ("", "", 0)
        vault.kill()
        assert (await keyed.check())[0] == 5


async def test_nothing_makes_a_deleted_key_again(vault):
    vault.call(
        "transit/keys/pay/config", {"exportable": True, "allow_plaintext_backup": True, "deletion_allowed": True}
    )
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        await keyed.add("pay", vault=vault.access(vault.root))
        backup = vault.call("transit/backup/pay", method="GET")["data"]
        vault.call("transit/keys/pay", method="DELETE")
        assert await put(keyed.root, "k", under("pay")) == UNAVAILABLE
        assert "the key does not exist" in await findings(keyed)
        assert "the key does not exist" in (await keyed.trilith("kms", "rotate", "pay")).stderr
        assert (await keyed.trilith("kms", "set", "pay", "--vault-mount", "transit")).exit_code == 1
        vault.call("transit/restore", backup)  # Vault refuses this if the key exists
        assert await put(keyed.root, "k", under("pay")) == await get(keyed.root, "k") == ""


async def test_a_rotation_that_cannot_end_says_why(vault, monkeypatch):
    monkeypatch.setattr("api.cli.users.kms._USABILITY_CHECK_S", 0)
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        await keyed.add("pay", vault=vault.access(vault.token("rotate")))
        assert await put(keyed.root, "k", under("pay")) == ""
        vault.call("transit/keys/pay/rotate")
        vault.call("transit/keys/pay/config", {"min_decryption_version": 2})
        done = await keyed.trilith("kms", "rotate", "pay")
        assert (done.exit_code, "lower its min_decryption_version" in done.stderr) == (1, True), done.output


async def test_the_status_announces_the_end_of_credentials(vault):
    async with running_cluster() as cluster:
        keyed, ends = Keyed(cluster), "the token of the key pay expires at"
        await keyed.add("pay", vault=vault.access(vault.token("use")))
        assert await findings(keyed) == ""
        for settings, expected in (
            ({"period": "", "ttl": "1h", "renewable": False}, f"degraded: {ends} 20"),
            ({"explicit_max_ttl": "100h"}, f"advice: {ends} 20"),
            ({"period": "", "ttl": "2h"}, f"advice: {ends} Vault's max_lease_ttl"),
        ):
            await keyed.done("PUT", "/kms/pay", {"vault": {"secret": vault.token("use", **settings)}})
            assert (await findings(keyed)).startswith(expected)
        vault.call("sys/auth/token/tune", {"max_lease_ttl": "1h", "default_lease_ttl": "1h"})
        await Rewrapping(cluster.apps.meta, cluster.apps.keys, cluster.config.timings).renew_vault_tokens()
        assert (await findings(keyed)).startswith(f"degraded: {ends} 20")
        assert ends in (await keyed.trilith("kms", "list")).stdout

        lookup = 'path "auth/approle/role/store/secret-id/lookup" { capabilities = ["update"] }'
        vault.call("sys/policies/acl/use", {"policy": USE + lookup})
        role = {"role_id": vault.add_role(secret_id_ttl="1h"), "secret": vault.secret_id()}
        await keyed.done("PUT", "/kms/pay", {"vault": role})
        assert (await findings(keyed)).startswith("degraded: the secret id of the key pay expires at 20")


async def test_the_redirect_of_a_standby_is_followed(tmp_path, monkeypatch):
    monkeypatch.setitem(client._HEADERS, "x-vault-no-request-forwarding", "true")
    with ClusteredVault(tmp_path / "active") as active, ClusteredVault(tmp_path / "standby", active) as standby:
        active.add_key()
        async with running_cluster() as cluster:
            keyed, role_id = Keyed(cluster), active.add_role()
            await keyed.add("pay", vault=standby.access(active.secret_id(), role_id=role_id))
            assert await put(keyed.root, "k", under("pay")) == await get(keyed.root, "k") == ""
            monkeypatch.setattr(client, "_REDIRECTS_MAX", 0)
            assert await get(keyed.root, "k") == UNAVAILABLE


def service_account_token(serial):
    account = {"namespace": "store", "serviceaccount": {"name": "trilith", "uid": "1"}}
    claims = {"aud": ["vault"], "exp": 4_000_000_000, "iat": 1, "jti": serial, "kubernetes.io": account}
    parts = ({"alg": "RS256"}, claims, "the token review checks the signature")
    return ".".join(urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") for part in parts)


@pytest.fixture
def token_review():
    """The TokenReview of Kubernetes, which accepts only its token `valid`."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            token = json.loads(self.rfile.read(int(self.headers["content-length"])))["spec"]["token"]
            user = {"username": "system:serviceaccount:store:trilith", "uid": "1"}
            status = {"authenticated": token == server.valid, "user": user, "audiences": ["vault"]}
            self.wfile.write(b"HTTP/1.0 201 Created\r\n\r\n" + json.dumps({"status": status}).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


async def test_a_service_account_logs_in_with_its_present_token(vault, token_review, monkeypatch):
    monkeypatch.setenv(client.JWT_VARIABLE, str(file := vault.folder / "jwt"))
    monkeypatch.setattr(client, "LOGIN_PAUSE_S", 0)
    vault.call("sys/auth/pods", {"type": "kubernetes"})
    host = f"http://127.0.0.1:{token_review.server_port}"
    vault.call("auth/pods/config", {"kubernetes_host": host, "disable_local_ca_jwt": True})
    bound = {"bound_service_account_names": "trilith", "bound_service_account_namespaces": "store", "audience": "vault"}
    vault.call("auth/pods/role/store", bound | {"token_policies": ["use"]})
    line = ["kms", "add", "pay", "--vault", vault.url, "--vault-kubernetes-role", "store", "--vault-auth-mount", "pods"]
    line += ["--vault-ca", str(vault.folder / "server.crt"), "--vault-cert", str(vault.folder / "client.pem")]
    async with running_cluster() as cluster:
        keyed, token_review.valid = Keyed(cluster), service_account_token("first")
        assert client.JWT_VARIABLE in (await keyed.trilith(*line)).stderr
        file.write_text(token_review.valid)
        assert (done := await keyed.trilith(*line)).exit_code == 0, done.output
        assert await put(keyed.root, "k", under("pay")) == ""
        token_review.valid = service_account_token("second")
        vault.call("sys/leases/revoke-prefix/auth/pods/login")
        assert await get(keyed.root, "k") == UNAVAILABLE
        assert "must be bound to the service account" in await findings(keyed)
        file.write_text(token_review.valid)
        assert await get(keyed.root, "k") == await findings(keyed) == ""


async def test_objects_come_out_of_a_backup_with_a_key_in_vault(vault, tmp_path):
    async with running_site(tmp_path) as site:
        keyed = Keyed(site.cluster)
        await keyed.add("pay", vault=vault.access(vault.token("use")))
        assert await put(keyed.root, "k", under("pay")) == ""
        body = (await site.cluster.get("/objects/k")).body
        await site.add()
        await site.delete("k")
        assert (await site.command("backup", "get", tmp_path, "default/k", "-")).stdout_bytes == body
        await site.command("backup", "get", tmp_path, "default/k", "--into", "default")
        assert await get(keyed.root, "k") == ""
