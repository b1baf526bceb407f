"""A client for the transit engine of Vault and OpenBao (Vault's API reference, 'Transit secrets engine').

Whatever keeps Vault from answering, also a token that it refuses, is Unavailable: the operator can repair it, and a
client should retry. No error shows a token or a key.
"""

import base64
from typing import TYPE_CHECKING, Any

import msgspec
import trio

from api.events.senders import Destination
from api.events.senders.tls import tls_context
from api.kms.material import VaultCredentials
from cluster import import_lazily
from cluster.errors import UNDECODABLE, Corrupt, Unavailable
from cluster.limits import KIB
from metaraft.protocol.named_keys import VaultKey

if TYPE_CHECKING:
    import httpx2
else:
    httpx2 = import_lazily("httpx2")

CALL_S = 5.0
"""The time for one call, with the wait for a connection and a login (chosen: below the deadline of a request)."""

CONNECTIONS_MAX = 32
"""Connections of one process to one server (chosen)."""

_RESPONSE_BYTES_MAX = 256 * KIB


class _Data(msgspec.Struct):
    ciphertext: str = ""
    plaintext: bytes = b""


class _Auth(msgspec.Struct):
    client_token: str


class _Response(msgspec.Struct):
    data: _Data | None = None
    auth: _Auth | None = None
    errors: list[str] | None = None


class Vault:
    """One server with one set of credentials. It connects when it needs to."""

    def __init__(self, url: str, namespace: str, credentials: VaultCredentials) -> None:
        self._url = url
        self._headers = {"x-vault-request": "true"} | ({"x-vault-namespace": namespace} if namespace else {})
        self._credentials = credentials
        self._token = "" if credentials.role_id else credentials.secret
        self._client: httpx2.AsyncClient | None = None
        self._preparing = trio.Lock()

    async def encrypt(self, key: VaultKey, plain: bytes) -> bytes:
        """Encrypt with the newest version of a key. Raises Unavailable."""
        _, found = await self._call(f"{key.mount}/encrypt/{key.key}", {"plaintext": base64.b64encode(plain).decode()})
        if found.data is None or not found.data.ciphertext:
            raise self._unavailable("sent no ciphertext")
        return found.data.ciphertext.encode()

    async def decrypt(self, key: VaultKey, sealed: bytes) -> bytes:
        """Raises Corrupt (BadSeal) if Vault says that the key cannot decrypt this; Unavailable."""
        body = {"ciphertext": sealed.decode(errors="replace")}
        status, found = await self._call(f"{key.mount}/decrypt/{key.key}", body, expected=400)
        if status == 400:
            raise Corrupt("BadSeal", f"Vault's key {key.key!r} does not decrypt the object's key: {_reason(found)}")
        if found.data is None:
            raise self._unavailable("sent no plaintext")
        return found.data.plaintext

    async def probe(self, key: VaultKey) -> None:
        """Encrypt and decrypt once. Raises as `decrypt`."""
        plain = bytes(64)
        if await self.decrypt(key, await self.encrypt(key, plain)) != plain:
            raise self._unavailable("decrypted something else than it had encrypted")

    async def rotate(self, key: VaultKey) -> bool:
        """Add a version to a key. Returns False if the credentials lack that right. Raises Unavailable."""
        status, _ = await self._call(f"{key.mount}/keys/{key.key}/rotate", {}, expected=403)
        return status != 403

    async def renew(self) -> None:
        """Extend the life of the token, if it can be renewed. Raises Unavailable."""
        if not self._credentials.role_id:  # a role logs in again instead
            await self._call("auth/token/renew-self", {}, expected=400)

    async def aclose(self) -> None:
        """Close the connections."""
        client, self._client = self._client, None
        if client is not None:
            await client.aclose()

    async def _call(self, path: str, body: dict[str, str], expected: int = 200) -> tuple[int, _Response]:
        """POST with a valid token. Raises Unavailable unless the status is one of success, or `expected`."""
        with trio.move_on_after(CALL_S) as waiting:
            client, token = await self._prepared("")
            status, found = await self._post(client, path, body, token)
            if status == 403 and self._credentials.role_id:  # the token may have expired
                client, token = await self._prepared(token)
                status, found = await self._post(client, path, body, token)
        if waiting.cancelled_caught:
            raise self._unavailable(f"did not respond within {CALL_S:g} s")
        if status not in (200, 204, expected):
            raise self._unavailable(f"answered {status} to {path}: {_reason(found)}")
        return status, found

    async def _prepared(self, refused_token: str) -> tuple["httpx2.AsyncClient", str]:
        """The client, and a token other than the refused one. Concurrent calls share one login."""
        credentials = self._credentials
        async with self._preparing:
            if self._client is None:
                destination = Destination(self._url, ca=credentials.ca, certificate=credentials.certificate)
                self._client = httpx2.AsyncClient(
                    verify=await trio.to_thread.run_sync(tls_context, destination),
                    limits=httpx2.Limits(max_connections=CONNECTIONS_MAX, max_keepalive_connections=CONNECTIONS_MAX),
                    timeout=None,
                    trust_env=False,
                )
            client = self._client
            if self._token == refused_token:
                login = {"role_id": credentials.role_id, "secret_id": credentials.secret}
                status, found = await self._post(client, "auth/approle/login", login, "")
                if found.auth is None:
                    raise self._unavailable(f"answered {status} to the login: {_reason(found)}")
                self._token = found.auth.client_token
            return client, self._token

    async def _post(self, client: "httpx2.AsyncClient", path: str, body: Any, token: str) -> tuple[int, _Response]:
        headers = self._headers | ({"x-vault-token": token} if token else {})
        received = bytearray()
        try:
            async with client.stream("POST", f"{self._url}/v1/{path}", json=body, headers=headers) as response:
                async for piece in response.aiter_bytes():
                    received += piece[: _RESPONSE_BYTES_MAX - len(received)]
        except (httpx2.HTTPError, httpx2.InvalidURL, OSError) as error:
            raise self._unavailable(f"cannot be reached: {str(error) or type(error).__name__}") from None
        try:
            return response.status_code, msgspec.json.decode(received or b"{}", type=_Response)
        except UNDECODABLE:
            raise self._unavailable(f"answered {response.status_code} without Vault's JSON") from None

    def _unavailable(self, reason: str) -> Unavailable:
        return Unavailable("VaultUnavailable", f"Vault at {self._url} {reason}")


def _reason(response: _Response) -> str:
    return " ".join(" ".join(response.errors or ["no reason given"]).split())[:300]
