"""`trilith.Client`: finds a cluster and its keys, and manages buckets."""

import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from types import NoneType
from typing import Any, Self

from trilith._client import profiles
from trilith._client.bucket import Bucket
from trilith._client.http import HttpClient
from trilith._client.paths import bucket_path
from trilith._client.pool import Pool
from trilith._client.ports import find_settings_for_port
from trilith._client.results import Status
from trilith._client.settings import (
    ConnectionSettings,
    endpoint_from_environment,
    require_endpoints,
    settings_with_environment_keys,
    validate_keys,
)
from trilith._errors import Refused


class Client:
    """A client of one Trilith cluster. It is safe to share between threads, and connects on the first request.

    The first of these that is present selects the cluster:

    1. `endpoint`, which is one URL, or those of several hosts for failover.
    2. `profile` or `TRILITH_PROFILE`, the name of a profile of `trilith login`.
    3. `AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL`, or the `endpoint_url` of `AWS_PROFILE`.
    4. The default profile of `trilith login`.

    The keys come from the arguments, else from the profile, else from the variables and files of the AWS CLI.

    `ca_file` replaces the system's CA certificates. `operator_endpoint` is the URL for `status`, if the operator port
    is published under another address. `timeout` is how many seconds a connection may be silent. A request that fails
    is sent up to `retries` more times; the default spans about 35 seconds.
    """

    def __init__(
        self,
        endpoint: str | Sequence[str] | None = None,
        *,
        access_key: str | None = None,
        secret_key: str | None = None,
        session_token: str = "",
        profile: str | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        operator_endpoint: str | None = None,
        timeout: float = 90.0,
        retries: int = 7,
    ) -> None:
        if endpoint is not None and profile is not None:
            raise ValueError("endpoint and profile each select a cluster; give only one of them")
        if (access_key is None) != (secret_key is None) or (session_token and access_key is None):
            raise ValueError("access_key and secret_key must be given together, and session_token needs both")
        if retries < 0 or not timeout > 0:
            raise ValueError(f"retries must be at least 0, and timeout above 0, not {retries} and {timeout}")
        keys = (
            None
            if access_key is None
            else ConnectionSettings("", access_key, secret_key or "", session_token=session_token)
        )
        access, operator_endpoints = _find_cluster(endpoint, profile, keys)
        if ca_file is not None:
            access = replace(access, ca_file=os.fspath(ca_file))
        access = replace(access, timeout_s=timeout, attempts=retries + 1)
        self._operator = _at(access, operator_endpoint or operator_endpoints or access.endpoints)
        self._pool = Pool(access)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"Client({','.join(self._pool.access.endpoints)!r})"

    def close(self) -> None:
        """Close all connections. A later request opens a new one."""
        self._pool.close()

    def bucket(self, name: str) -> Bucket:
        """Return the bucket with this name, without checking that it exists."""
        return Bucket(self._pool, name)

    def create_bucket(self, name: str, *, exist_ok: bool = False) -> Bucket:
        """Create a bucket and return it. With `exist_ok`, a bucket that the caller can already list is no error."""
        bucket = self.bucket(name)
        try:
            self._pool.send("PUT", bucket_path(name), NoneType)
        except Refused as error:
            if not (exist_ok and error.code == "BucketAlreadyExists"):
                raise
            bucket.info()
        return bucket

    def delete_bucket(self, name: str) -> None:
        """Delete an empty bucket."""
        self._pool.send("DELETE", bucket_path(self.bucket(name).name), NoneType)

    def buckets(self) -> Iterator[Bucket]:
        """Yield the caller's buckets in order of name. The root key gets all buckets."""
        return (self.bucket(one["name"]) for one in self._pool.entries("/buckets", "buckets", dict[str, Any], {}))

    def status(self) -> Status:
        """Return the state of the cluster. This needs access to the operator port, and the key of an administrator."""
        with HttpClient(find_settings_for_port(self._operator, "operator")) as client:
            return client.fetch("GET", "/status", Status)


def _find_cluster(
    endpoint: str | Sequence[str] | None, profile: str | None, keys: ConnectionSettings | None
) -> tuple[ConnectionSettings, tuple[str, ...]]:
    """Return the settings for the object port, and the endpoints of the operator port if a profile has them."""
    if endpoint is not None:
        return _with_keys(endpoint, "the endpoint", keys), ()
    if (name := (os.environ.get("TRILITH_PROFILE") or None) if profile is None else profile) is None:
        url, source = endpoint_from_environment()
        if url:  # the variable may point to another store
            return replace(_with_keys(url, source, keys), confirmed=False), ()
        if not (name := profiles.default_profile_name()):
            raise Refused(
                "NoProfile",
                "no cluster is specified; give an endpoint, set AWS_ENDPOINT_URL, or run `trilith login URL`",
            )
        # Whoever has exported a key expects its permissions, and the profile may allow more.
        if keys is None and os.environ.get("AWS_ACCESS_KEY_ID", "") not in ("", profiles.read_profile(name).access_key):
            raise Refused(
                "TwoKeys", f"AWS_ACCESS_KEY_ID is set, but no endpoint; give an endpoint, or profile={name!r}"
            )
    saved = profiles.read_profile(name)
    access = profiles.settings_of_profile(name, saved)
    if keys is not None:
        access = replace(_with_keys(access.endpoints, "the profile", keys), ca_file=access.ca_file, ca_variable="")
    return access, saved.operator_endpoints


def _with_keys(endpoint: str | Sequence[str], source: str, keys: ConnectionSettings | None) -> ConnectionSettings:
    if keys is None:
        return settings_with_environment_keys(_joined(endpoint), source)
    keys = replace(keys, ca_file=os.environ.get("AWS_CA_BUNDLE") or None, ca_variable="AWS_CA_BUNDLE")
    return validate_keys(_at(keys, endpoint), "access_key or secret_key")


def _at(access: ConnectionSettings, endpoint: str | Sequence[str]) -> ConnectionSettings:
    first, *others = require_endpoints(_joined(endpoint))
    return replace(access, endpoint=first, fallbacks=tuple(others))


def _joined(endpoint: str | Sequence[str]) -> str:
    return endpoint if isinstance(endpoint, str) else ",".join(endpoint)
