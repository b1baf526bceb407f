"""Keys in the transit engine of a real Vault, with TLS, a restart, expiring tokens and an AppRole."""

import shutil

import httpx2
import pytest
import trio

from api.outbound.tls import tls_context
from api.steward.rewrapping import Rewrapping
from tests.api.kms.keyed_cluster import Keyed, get, put, under
from tests.api.whole_cluster import refused, running_cluster
from tests.clients.brokers.servers import Server
from tests.polling import until

pytestmark = [
    pytest.mark.clients,
    pytest.mark.skipif(not shutil.which("vault"), reason="needs vault on PATH; conda-forge has it"),
]

UNAVAILABLE = "ServiceUnavailable"
USE = "".join(f'path "transit/{verb}/pay" {{ capabilities = ["update"] }}\n' for verb in ("encrypt", "decrypt"))
ROTATE = 'path "transit/keys/pay/rotate" { capabilities = ["update"] }'


class Vault(Server):
    """It stores in files, and requires a client's certificate."""

    root = unseal_key = ""

    @property
    def url(self):
        return f"https://127.0.0.1:{self.port}"

    def prepare(self):
        (self.folder / "vault.hcl").write_text(f"""
            storage "file" {{ path = "data" }}
            disable_mlock = true
            listener "tcp" {{
                address = "127.0.0.1:{self.port}"
                tls_cert_file = "server.crt"
                tls_key_file = "server.key"
                tls_require_and_verify_client_cert = true
                tls_client_ca_file = "client.crt"
            }}
        """)
        return ["vault", "server", "-config", "vault.hcl"]

    def call(self, path, body=None, method="POST"):
        tls = tls_context(self.ca, (self.folder / "client.pem").read_text())
        with httpx2.Client(verify=tls, trust_env=False, timeout=60) as http:
            response = http.request(method, f"{self.url}/v1/{path}", json=body, headers={"x-vault-token": self.root})
        assert response.is_success, response.text
        return response.json() if response.content else None

    def declare(self):
        if not self.root:
            made = self.call("sys/init", {"secret_shares": 1, "secret_threshold": 1})
            self.root, self.unseal_key = made["root_token"], made["keys"][0]
        self.call("sys/unseal", {"key": self.unseal_key})

    def token(self, policy, **more):
        return self.call("auth/token/create", {"policies": [policy], "period": "1h", **more})["auth"]["client_token"]

    def access(self, secret, **more):
        certificate = (self.folder / "client.pem").read_text()
        return {"url": self.url, "secret": secret, "ca": self.ca, "certificate": certificate, **more}


@pytest.fixture
def vault(tmp_path):
    with Vault(tmp_path) as server:
        server.call("sys/mounts/transit", {"type": "transit"})
        server.call("transit/keys/pay")
        server.call("sys/policies/acl/use", {"policy": USE})
        server.call("sys/policies/acl/rotate", {"policy": USE + ROTATE})
        yield server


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
        assert await get(root, "k") == "InternalError"


async def test_a_token_is_renewed_or_replaced_and_a_role_logs_in_again(vault: Vault) -> None:
    async with running_cluster() as cluster:
        keyed, apps, token = Keyed(cluster), cluster.apps, vault.token("use")
        await keyed.add("pay", vault=vault.access(token))
        assert await put(keyed.root, "k", under("pay")) == ""
        assert "does not let these credentials rotate" in (await keyed.done("POST", "/kms/pay/rotate"))["warning"]
        assert "last_renewal" not in vault.call("auth/token/lookup", {"token": token})["data"]
        await Rewrapping(apps.meta, apps.keys, cluster.config.timings).renew()
        assert "last_renewal" in vault.call("auth/token/lookup", {"token": token})["data"]
        vault.call("auth/token/revoke", {"token": token})
        assert await get(keyed.root, "k") == UNAVAILABLE
        await keyed.done("PUT", "/kms/pay", {"vault": {"secret": vault.token("use")}})
        assert await get(keyed.root, "k") == ""

        vault.call("sys/auth/approle", {"type": "approle"})
        vault.call("auth/approle/role/store", {"token_policies": ["use"]})
        role_id = vault.call("auth/approle/role/store/role-id", method="GET")["data"]["role_id"]
        secret_id = vault.call("auth/approle/role/store/secret-id")["data"]["secret_id"]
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
