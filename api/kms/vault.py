"""A client for the transit engine of Vault and OpenBao (Vault's API reference, 'Transit secrets engine').

Whatever keeps Vault from answering, also a token that it refuses, is Unavailable: the operator can repair it, and a
client should retry. No error shows a token or a key.
"""

import base64
from functools import partial

import msgspec
import trio

from api.kms.material import VaultCredentials
from api.outbound.http import Service
from api.outbound.tls import tls_context
from cluster.errors import UNDECODABLE, Corrupt, Unavailable
from metaraft.protocol.named_keys import VaultKey

CALL_S = 5.0
"""The time for one call, with the wait for a connection and a login (chosen: below the deadline of a request)."""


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
        self._service = Service(CALL_S, partial(tls_context, credentials.ca, credentials.certificate))
        self._logging_in = trio.Lock()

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
        await self._service.aclose()

    async def _call(self, path: str, body: dict[str, str], expected: int = 200) -> tuple[int, _Response]:
        """POST with a valid token. Raises Unavailable unless the status is one of success, or `expected`."""
        with trio.move_on_after(CALL_S) as waiting:
            token = await self._token_other_than("")
            status, found = await self._post(path, body, token)
            if status == 403 and self._credentials.role_id:  # the token may have expired
                status, found = await self._post(path, body, await self._token_other_than(token))
        if waiting.cancelled_caught:
            raise self._unavailable(f"did not respond within {CALL_S:g} s")
        if status not in (200, 204, expected):
            raise self._unavailable(f"answered {status} to {path}: {_reason(found)}")
        return status, found

    async def _token_other_than(self, refused: str) -> str:
        """Concurrent calls share one login."""
        async with self._logging_in:
            if self._token == refused:
                login = {"role_id": self._credentials.role_id, "secret_id": self._credentials.secret}
                status, found = await self._post("auth/approle/login", login, "")
                if found.auth is None:
                    raise self._unavailable(f"answered {status} to the login: {_reason(found)}")
                self._token = found.auth.client_token
            return self._token

    async def _post(self, path: str, body: dict[str, str], token: str) -> tuple[int, _Response]:
        headers = self._headers | {"content-type": "application/json"} | ({"x-vault-token": token} if token else {})
        try:
            status, received = await self._service.call(f"{self._url}/v1/{path}", headers, msgspec.json.encode(body))
        except OSError as error:
            raise self._unavailable(f"cannot be reached: {error}") from None
        try:
            return status, msgspec.json.decode(received or b"{}", type=_Response)
        except UNDECODABLE:
            raise self._unavailable(f"answered {status} without Vault's JSON") from None

    def _unavailable(self, reason: str) -> Unavailable:
        return Unavailable("VaultUnavailable", f"Vault at {self._url} {reason}")


def _reason(response: _Response) -> str:
    return " ".join(" ".join(response.errors or ["no reason given"]).split())[:300]
