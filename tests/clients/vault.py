"""A real Vault with the transit engine."""

import httpx2

from api.runtime.outbound.tls import tls_context
from tests.clients.brokers.servers import Server

USE = "".join(f'path "transit/{verb}/pay" {{ capabilities = ["update"] }}\n' for verb in ("encrypt", "decrypt"))
ROTATE = 'path "transit/keys/pay/rotate" { capabilities = ["update"] }'


class Vault(Server):
    """It stores in files, and requires a client's certificate."""

    root = unseal_key = ""
    storage = 'storage "file" { path = "data" }'

    @property
    def url(self):
        return f"https://127.0.0.1:{self.port}"

    def prepare(self):
        (self.folder / "vault.hcl").write_text(f"""
            {self.storage}
            disable_mlock = true
            listener "tcp" {{
                address = "127.0.0.1:{self.port}"
                cluster_address = "127.0.0.1:{self.third_port}"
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

    def add_key(self):
        self.call("sys/mounts/transit", {"type": "transit"})
        self.call("transit/keys/pay")
        self.call("sys/policies/acl/use", {"policy": USE})
        self.call("sys/policies/acl/rotate", {"policy": USE + ROTATE})

    def add_role(self, **settings):
        self.call("sys/auth/approle", {"type": "approle"})
        self.call("auth/approle/role/store", {"token_policies": ["use"], **settings})
        return self.call("auth/approle/role/store/role-id", method="GET")["data"]["role_id"]

    def secret_id(self):
        return self.call("auth/approle/role/store/secret-id")["data"]["secret_id"]
