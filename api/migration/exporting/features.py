"""Finds out which S3 features a bucket at the target has, with the feature tests of replication.

The tests never create an object. Each test runs at most once per bucket, when the first object needs its feature.

The export adapts to these stores. Those in the cloud are tested with mocks.

* Garage, Cloudflare R2 and Google Cloud Storage lack S3's versioning, and get only the current objects. Garage and R2
  get no tags.
* Backblaze B2 always keeps versions, so each change adds one, and `--delete` removes the replaced ones.
* R2 needs parts of equal size, which changes an ETag, and treats the Unicode forms of a name as one key.
* Garage miscalculates the signature of metadata with consecutive spaces, so such an object fails.
* Amazon S3 shows a changed setting late, and needs a checksum for each part of a locked object.
* SeaweedFS stores keys as files, so it gets neither `a//b`, nor `a/b` beside `a`.
"""

import threading
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import override
from unicodedata import normalize

import trio

from api.client.s3 import S3Client, s3_path, server_reason_of
from api.core.events.senders import Destination
from api.migration.exporting.stores import TargetKind
from api.migration.importing.behaviour import drops_leading_slashes
from api.migration.importing.inventory import Inventory
from api.migration.importing.listing import list_objects
from api.migration.importing.settings import Versioning, get_versioning
from api.steward.replication import feature_trials
from api.steward.replication.target import RemoteTarget
from cluster.errors import Refused
from metaraft.protocol.encryption import EncryptionMode
from metaraft.protocol.targets import Target
from trilith._client.http import http_status_of

_NAME_LOCKS = 256
"""The number of locks among which the names are divided. It is well above the number of workers."""


class TargetFeatures:
    """The features of one bucket at a target of the kind `store`. Thread-safe.

    Each `why_` method returns why the target lacks a feature, or an empty string. All methods raise the other errors of
    the target.
    """

    def __init__(self, bucket: str, store: TargetKind) -> None:
        self._bucket, self._store = bucket, store
        self._results: dict[Hashable, str] = {}
        self._lock = threading.Lock()
        self._name_locks = [threading.Lock() for _ in range(_NAME_LOCKS)]

    def why_no_tags(self, target: S3Client) -> str:
        """Test whether the target stores the tags of objects."""
        return self._run_test(target, feature_trials.why_tags_unsupported) if self._store == "plain" else ""

    def why_no_redirects(self, target: S3Client) -> str:
        """Test whether the target accepts an object that is a website redirect."""
        return self._run_test(target, feature_trials.why_redirect_unsupported) if self._store == "plain" else ""

    def why_no_encryption(self, target: S3Client, algorithm: str, key_name: str) -> str:
        """Test whether the target encrypts with an algorithm, such as `aws:kms`, and with a named key."""
        mode: EncryptionMode = "s3" if algorithm == "AES256" else "kms"
        try:
            return self._run_test(target, feature_trials.why_encryption_unsupported, mode, key_name)
        except Refused as error:
            if http_status_of(error) != "404" or not key_name:
                raise
            return server_reason_of(error)  # the target has no key of that name

    def why_key_unsupported(self, target: S3Client, key: str) -> str:
        """Test whether the target stores an object under exactly this key. A store that changes the key could overwrite
        another object."""
        if self._store != "plain" and key.startswith("/") and drops_leading_slashes(target, self._bucket):
            return "the target does not support keys with a leading slash"
        for oddity, (pattern, _) in feature_trials.UNUSUAL_KEY_PATTERNS.items() if self._store == "plain" else ():
            if pattern.search(key) and (why := self._run_test(target, feature_trials.why_key_unsupported, oddity)):
                return f"the target does not support keys with {oddity} ({why})"
        return ""

    @contextmanager
    def claim_key(self, target: S3Client, key: str) -> Iterator[None]:
        """Check that a write to a key overwrites no other key's object, and hold back the key's other Unicode forms.

        Raises Refused (TargetLacks) if the target serves an object for two forms without listing this key. It then
        treats the forms of a name as one.
        """
        if self._store != "plain" or not (forms := feature_trials.other_unicode_forms(key)):
            yield
            return
        with self._name_locks[hash(normalize("NFC", key)) % _NAME_LOCKS]:
            serves_both = self._serves_name(target, forms[0]) and self._serves_name(target, key)
            if serves_both and all(one.key != key for one in islice(list_objects(target, self._bucket, key), 1)):
                raise feature_trials.merged_keys_error()
            yield

    def _serves_name(self, target: S3Client, key: str) -> bool:
        try:
            target.call_for_headers("HEAD", s3_path(self._bucket, key))
        except Refused as error:
            if not feature_trials.is_name_unusable(error):
                raise
            return False
        return True

    def stores_keys_as_files(self, target: S3Client) -> bool:
        """Return whether an unknown store maps keys to files, as SeaweedFS does. Such a store merges slashes."""
        test = feature_trials.why_key_unsupported
        return self._store == "plain" and bool(self._run_test(target, test, "two slashes"))

    def _run_test[*A](
        self, target: S3Client, test: Callable[[RemoteTarget, str, *A], Awaitable[str]], *arguments: *A
    ) -> str:
        async def run() -> str:
            remote = _BlockingRemoteTarget(target, self._bucket, is_trilith=self._store == "trilith")
            return await test(remote, feature_trials.TRIAL_NAME, *arguments)

        with self._lock:
            if (test, arguments) not in self._results:
                self._results[test, arguments] = trio.run(run)
            return self._results[test, arguments]


class _BlockingRemoteTarget(RemoteTarget):
    """Sends the requests of a feature test through the export's own client, which has the region and the CAs."""

    def __init__(self, client: S3Client, bucket: str, *, is_trilith: bool) -> None:
        super().__init__(Target("", "s3", client.endpoint, bucket=bucket), Destination(client.endpoint))
        self._client, self.is_trilith = client, is_trilith

    @override
    async def run[T](self, call: Callable[[S3Client], T], pipe: object = None) -> T:
        return call(self._client)


def get_target_versioning(target: S3Client, bucket: str) -> Versioning | None:
    """Return the versioning state of a bucket, or None if the bucket does not exist. The state is empty if the store
    does not implement versioning."""
    try:
        return get_versioning(target, bucket)
    except Refused as error:
        if not feature_trials.is_unsupported_feature_error(error) or error.code == "InvalidBucketName":
            raise
    try:
        target.call_for_headers("HEAD", s3_path(bucket))
    except Refused as error:
        if http_status_of(error) != "404":
            raise
        return None
    return ""


def lists_versions(target: S3Client, bucket: str) -> bool:
    """Return whether a store lists a bucket's versions as S3 does.

    Garage and Cloudflare R2 refuse the request. Google Cloud Storage responds with a listing of objects that has
    generations instead of version ids, and no delete markers.
    """
    try:
        page = target.get_xml(s3_path(bucket), {"versions": "", "max-keys": "1"})
    except Refused as error:
        if not feature_trials.is_unsupported_feature_error(error):
            raise
        return False
    return page.name != "ListBucketResult" and not any(one.find("Generation") for one in page.children)


class CurrentObjectsInventory(Inventory):
    """The current objects of a bucket in a store that does not list versions. The inventory is partial if the bucket
    has versioning, because it may then have older versions."""

    @override
    def _list_bucket(self, client: S3Client) -> None:
        self.state, self.versioned, self.is_minio = "", False, False
        self.is_partial = bool(get_target_versioning(client, self.bucket))
        if self.is_partial:
            self.notes.append(f"{self.bucket}: the target may have older versions, which it does not list as S3 does")
        self._add_versions(list_objects(client, self.bucket), "NOTHING")
