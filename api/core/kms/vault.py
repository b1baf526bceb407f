"""A client for the transit engine of Vault and OpenBao (Vault's API reference, 'Transit secrets engine').

Everything that keeps Vault from answering, including a refused token, raises Unavailable, because the operator can fix
it and a client should retry. No error contains a token or a key.
"""

import base64
import math
import os
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from functools import partial
from typing import NamedTuple
from urllib.parse import quote, urlsplit

import msgspec
import trio

from api.core.kms.material import VaultCredentials
from api.runtime.http.timestamps import parse_iso_ms
from api.runtime.outbound.http import ExternalHttpClient
from api.runtime.outbound.tls import tls_context
from cluster.errors import UNDECODABLE, Refused, Unavailable
from cluster.input_files import read_secret
from cluster.ports import is_loopback
from metaraft.protocol.named_keys import VaultKey

CALL_TIMEOUT_S = 5.0
"""The timeout of one call to Vault, including the wait for a connection and a login. It is below the deadline of a
request."""

LOGIN_PAUSE_S = 3.0
"""The pause before the next login after a login has failed, or after Vault has refused its new token too."""

JWT_VARIABLE = "TRILITH_VAULT_JWT_FILE"
"""The environment variable with the path of the token file for a Kubernetes login.

The path cannot be set in a request, because a request could then send any file to any server.
"""

_JWT_FILE = "/var/run/secrets/kubernetes.io/serviceaccount/token"
_HEADERS = {"x-vault-request": "true", "content-type": "application/json"}
_REDIRECTS_MAX = 2

_PREVENT_KEY_CREATION = {"type": "(the key does not exist)"}
"""Request fields with an invalid key type, which prevent Vault from creating a missing key.

Vault creates a missing key during an encryption request if the token allows that. Restoring the real key later would
then make everything written in between unreadable. Vault only reads the type when it creates a key, and quotes an
unknown type in its error.
"""

_SET_COMMAND = "`trilith kms set NAME --vault-token-file FILE`"
_SET_ROLE_COMMAND = "`trilith kms set NAME --vault-role-id ID --vault-token-file FILE`"


class SecretIdRefused(Unavailable):
    """A login that Vault refused, and that counts towards the limit of failures at which Vault locks out the
    AppRole."""


class CredentialsExpiry(NamedTuple):
    """The expiry of Vault credentials, and how to replace them. `at_s` is a Unix time, or None if Vault does not report
    the time yet."""

    what: str
    at_s: float | None
    remedy: str


class _ResponseData(msgspec.Struct):
    ciphertext: str = ""
    plaintext: bytes = b""
    expiration_time: str = ""  # describes a Vault AppRole secret id; the fields below describe a Vault token
    period: int = 0
    renewable: bool = False
    issue_time: str = ""
    creation_ttl: int = 0
    explicit_max_ttl: int = 0
    last_renewal_time: int = 0
    expire_time: str | None = None


class _Auth(msgspec.Struct):
    client_token: str
    lease_duration: int = 0
    metadata: dict[str, str] | None = None


class _Response(msgspec.Struct):
    data: _ResponseData | None = None
    auth: _Auth | None = None
    errors: list[str] | None = None


class Vault:
    """A client for one Vault server with one set of credentials. It connects on demand.

    An AppRole login runs inside the given context manager, which serializes logins across the cluster.
    """

    def __init__(
        self,
        url: str,
        namespace: str,
        credentials: VaultCredentials,
        login_lock: Callable[[], AbstractAsyncContextManager[None]],
    ) -> None:
        self._url = url
        self._headers = _HEADERS | ({"x-vault-namespace": namespace} if namespace else {})
        self._credentials = credentials
        self._auth = f"auth/{credentials.auth_mount or ('approle' if credentials.role_id else 'kubernetes')}"
        self._token = "" if credentials.needs_login else credentials.secret
        self._service = ExternalHttpClient(
            CALL_TIMEOUT_S, partial(tls_context, credentials.ca, credentials.certificate)
        )
        self._login_lock = login_lock
        self._logging_in = trio.Lock()
        self._next_login_at, self._login_error = -math.inf, ""
        self._role_to_look_up = ""
        self._secret_id_expiry: CredentialsExpiry | None = None

    async def encrypt(self, key: VaultKey, plain: bytes, *, may_create: bool = False) -> bytes:
        """Encrypt with the newest version of a key. Raises Unavailable."""
        body = {"plaintext": base64.b64encode(plain).decode()} | ({} if may_create else _PREVENT_KEY_CREATION)
        _, found = await self._call(f"{key.mount}/encrypt/{key.key}", body)
        if found.data is None or not found.data.ciphertext:
            raise self._unavailable_error("sent no ciphertext")
        return found.data.ciphertext.encode()

    async def decrypt(self, key: VaultKey, sealed: bytes) -> bytes:
        """Decrypt a ciphertext with a Vault key. Raises Refused (NamedKeyUnusable) if Vault reports that the key cannot
        decrypt it, and Unavailable."""
        body = {"ciphertext": sealed.decode(errors="replace")}
        status, found = await self._call(f"{key.mount}/decrypt/{key.key}", body, expected=400)
        if status == 400:
            message = (
                f"the Vault key {key.key!r} does not decrypt data that was encrypted with its version "
                f"{ciphertext_key_version(sealed)}"
            )
            raise Refused("NamedKeyUnusable", f"{message}: {_error_text(found)}")
        if found.data is None:
            raise self._unavailable_error("sent no plaintext")
        return found.data.plaintext

    async def probe(self, key: VaultKey, *, may_create: bool = False) -> bytes:
        """Test a key by encrypting and decrypting once, and return the ciphertext. Raises the errors of `decrypt`."""
        sealed = await self.encrypt(key, plain := bytes(64), may_create=may_create)
        if await self.decrypt(key, sealed) != plain:
            raise self._unavailable_error("returned different data after encrypting and decrypting a test value")
        return sealed

    async def rotate(self, key: VaultKey) -> bool:
        """Add a version to a Vault key. Returns False if the credentials lack the permission. Raises Unavailable."""
        status, _ = await self._call(f"{key.mount}/keys/{key.key}/rotate", {}, expected=403)
        return status != 403

    async def renew_token(self) -> float:
        """Renew the token if it is renewable, and return its new lifetime in seconds, or infinity if there is nothing
        to renew. Raises Unavailable."""
        # With a Vault role (AppRole or Kubernetes), the client logs in again instead of renewing its token.
        if self._credentials.needs_login:
            return math.inf
        _, found = await self._call("auth/token/renew-self", {}, expected=400)
        return found.auth.lease_duration if found.auth and found.auth.lease_duration else math.inf

    async def credentials_expiry(self) -> CredentialsExpiry | None:
        """Return the expiry of credentials that have just worked. Returns None if they do not expire, or are not
        allowed to look up their expiry."""
        if not self._credentials.needs_login:
            _, found = await self._call("auth/token/lookup-self", None, expected=403)
            return None if found.data is None else _token_expiry(found.data)
        if role := self._role_to_look_up:  # look up the secret id only once after each login
            path = f"{self._auth}/role/{quote(role)}/secret-id/lookup"
            _, found = await self._send(path, {"secret_id": self._credentials.secret}, self._token)
            self._role_to_look_up = ""
            # Vault reports the year 1 for a secret id that never expires.
            if found.data and (at_ms := parse_iso_ms(found.data.expiration_time) or 0) > 0:
                self._secret_id_expiry = CredentialsExpiry(
                    "secret id", at_ms / 1000, f"set a new secret id with {_SET_ROLE_COMMAND}"
                )
        return self._secret_id_expiry

    async def log_in(self) -> None:
        """Log in with the role and store the new token, without waiting for the cluster-wide login lock or for a pause.
        Raises Unavailable."""
        given = self._credentials
        login = {"role_id": given.role_id, "secret_id": given.secret}
        if given.kubernetes_role:
            login = {"role": given.kubernetes_role, "jwt": await self._read_jwt()}
        status, found = await self._send(f"{self._auth}/login", login, "")
        if found.auth is None:
            raise self._login_failure(status, _error_text(found))
        self._token, self._role_to_look_up = found.auth.client_token, (found.auth.metadata or {}).get("role_name", "")
        self._next_login_at, self._login_error = -math.inf, ""

    async def aclose(self) -> None:
        """Close the connections."""
        await self._service.aclose()

    async def _call(self, path: str, body: dict[str, str] | None, expected: int = 200) -> tuple[int, _Response]:
        """Send a request with a valid token, and log in first if necessary. Raises Unavailable unless the status is a
        success or `expected`."""
        with trio.move_on_after(CALL_TIMEOUT_S) as waiting:
            token = self._token or await self._refresh_token("")
            status, found = await self._send(path, body, token)
            if status == 403 and self._credentials.needs_login and (new := await self._refresh_token(token)) != token:
                status, found = await self._send(path, body, new)
                if status == 403 != expected:
                    self._next_login_at = trio.current_time() + LOGIN_PAUSE_S
        if waiting.cancelled_caught:
            raise self._unavailable_error(f"did not respond within {CALL_TIMEOUT_S:g} s")
        if status in (200, 204, expected):
            return status, found
        ended = "" if self._credentials.needs_login else f"; if the token has expired, replace it with {_SET_COMMAND}"
        remedy = f"; the key must exist, and a Vault policy must allow this request{ended}" if status == 403 else ""
        raise self._unavailable_error(f"answered {status} to {path}: {_error_text(found)}{remedy}")

    async def _refresh_token(self, refused: str) -> str:
        """Log in if the current token is the `refused` token, and return the current token.

        Concurrent calls share one login. During the pause after a failure, the result of the last login is repeated.
        """
        async with self._logging_in:
            if self._token == refused and trio.current_time() >= self._next_login_at:
                try:
                    async with self._login_lock() if self._credentials.role_id else nullcontext():
                        await self.log_in()
                except Unavailable as error:
                    self._next_login_at, self._login_error = trio.current_time() + LOGIN_PAUSE_S, error.message
            if self._token == refused and self._login_error:
                raise Unavailable("VaultUnavailable", self._login_error)
            return self._token

    async def _read_jwt(self) -> str:
        """Read the token of the Kubernetes service account. Each login reads the file again, because Kubernetes
        replaces it before the token expires."""
        file = os.environ.get(JWT_VARIABLE) or _JWT_FILE
        try:
            return await trio.to_thread.run_sync(read_secret, file)
        except OSError as error:
            remedy = f"mount the token at that path, or set {JWT_VARIABLE} to its path"
            raise self._unavailable_error(
                f"needs a service account's token, but {file} cannot be read: {error.strerror}; {remedy}"
            ) from None

    def _login_failure(self, status: int, reason: str) -> Unavailable:
        text = f"answered {status} to the login at {self._auth}: {reason}"
        if self._credentials.kubernetes_role and status == 403:
            text += "; the role must be bound to the service account, its namespace and the token's audience"
        elif status == 403:
            text += "; if `vault read sys/locked-users` lists the role, unlock it"
        # Vault's errors have no codes, so match the text. If Vault refuses a login only because of this host's IP
        # address, the other hosts must still be allowed to log in.
        elif self._credentials.role_id and status == 400 and "source address" not in reason:
            remedy = f"set a valid secret id with {_SET_ROLE_COMMAND}"
            return SecretIdRefused("VaultUnavailable", f"Vault at {self._url} {text}; {remedy}")
        return self._unavailable_error(text)

    async def _send(self, path: str, body: dict[str, str] | None, token: str) -> tuple[int, _Response]:
        """POST the body to Vault, or send a GET if there is no body. Follows redirects from a standby server to the
        active server."""
        url, headers = f"{self._url}/v1/{path}", self._headers | ({"x-vault-token": token} if token else {})
        sent, through = None if body is None else msgspec.json.encode(body), ""
        for _ in range(1 + _REDIRECTS_MAX):
            try:
                status, fields, received = await self._service.call_with_headers(url, headers, sent)
            except OSError as error:
                raise self._unavailable_error(f"{through}cannot be reached: {error}") from None
            try:
                if status != 307:
                    return status, msgspec.json.decode(received or b"{}", type=_Response)
            except UNDECODABLE:
                raise self._unavailable_error(
                    f"{through}answered {status} with a body that is not Vault's JSON"
                ) from None
            if not may_follow_redirect(url, location := fields.get("location", ""), path):
                raise self._unavailable_error(
                    "redirects to another path, or to an address without https; check its api_addr"
                )
            url, through = location, f"redirects to {urlsplit(location).netloc}, which "
        raise self._unavailable_error("redirects too many times; check the api_addr of its servers")

    def _unavailable_error(self, reason: str) -> Unavailable:
        return Unavailable("VaultUnavailable", f"Vault at {self._url} {reason}")


def may_follow_redirect(url: str, location: str, path: str) -> bool:
    """Return whether a redirect leads to the same API path, and protects the token and the keys as well as `url`
    does."""
    with suppress(ValueError):
        old, new = urlsplit(url), urlsplit(location)
        is_safe = new.scheme == "https" or (old.scheme == new.scheme and is_loopback(new.hostname or ""))
        return is_safe and "@" not in new.netloc and new.path.endswith(f"/v1/{path}")
    return False


def ciphertext_key_version(sealed: bytes) -> int:
    """Return the version of the Vault key in a ciphertext of the form `vault:vVERSION:...`, or 0 for any other form."""
    number = sealed.removeprefix(b"vault:v").partition(b":")[0]
    return int(number) if number.isdigit() else 0


def _token_expiry(token: _ResponseData) -> CredentialsExpiry | None:
    """Return when a token expires, or None if it can be renewed forever.

    Only a periodic token can be renewed forever. Any other token is about to expire when Vault grants a shorter renewal
    than usual.
    """
    if token.expire_time is None:
        return None
    remedy = f"create a periodic token with `vault token create -orphan -period=24h`, and store it with {_SET_COMMAND}"
    issued_s, expires_s = ((parse_iso_ms(text) or 0) / 1000 for text in (token.issue_time, token.expire_time))
    granted_s = expires_s - (token.last_renewal_time or issued_s)
    if not token.renewable or (not token.period and granted_s < token.creation_ttl - 1):
        return CredentialsExpiry("token", expires_s, remedy)
    if token.explicit_max_ttl:
        return CredentialsExpiry("token", issued_s + token.explicit_max_ttl, remedy)
    return None if token.period else CredentialsExpiry("token", None, remedy)


def _error_text(response: _Response) -> str:
    return " ".join(" ".join(response.errors or ["no reason given"]).split())[:300]
