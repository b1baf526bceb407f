"""The files of a real cluster have neither the plain text of encrypted objects nor a client's key."""

import hashlib
import json
from random import Random

import pytest

from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV
from chaos.harness.processes import ClusterProcesses
from cluster.limits import CHUNK_BYTES
from tests.api.core.encryption import reader
from tests.api.core.encryption.modes import CUSTOMER, CUSTOMER_KEY, KMS_DEFAULT, OTHER_CUSTOMER, S3, b64
from tests.api.protocols.s3.signed_client import Client
from tests.driver import Http, trilith
from tests.long_timeouts import init_cluster

pytestmark = pytest.mark.probe

SECRET, CONTROL = b"a known text that must be in no file", b"a known text of a plain object"
SIZES = (len(SECRET), 4096, 4097, 300_000, CHUNK_BYTES + 5000)
MODES = (S3, KMS_DEFAULT, CUSTOMER)


def content(size, mode):
    """The text again and again, so that every chunk has it. The modes have different digests."""
    return ((SECRET + mode.name.encode() + Random(size).randbytes(30)) * (size // 50 + 1))[:size] + mode.name.encode()


def store_objects(http, mode):
    """Write in each way, and return the contents by key."""
    stored = {f"{mode.name}/{size}": content(size, mode) for size in SIZES if size < CHUNK_BYTES or mode is CUSTOMER}

    def send(method, path, body, headers):
        return mode.check(http(method, path, body, **headers, idempotency_key=f"{method} {path} {len(body)}"))

    for key, data in stored.items():
        send("PUT", f"/objects/{key}", data, mode.write)
    source, copy, parts = (f"{mode.name}/{name}" for name in ("300000", "copy", "parts"))
    copied = {"x-copy-source": f"default/{source}", **mode.source}
    send("PUT", f"/objects/{copy}", b"", mode.write | copied)
    upload = send("POST", f"/buckets/default/uploads?key={parts}", b"", mode.write).json["upload_id"]
    send("PUT", f"/buckets/default/uploads/{upload}/parts/1?key={parts}", content(5000, mode), mode.read)
    send("PUT", f"/buckets/default/uploads/{upload}/parts/1?key={parts}", b"", mode.read | copied)
    send("POST", f"/buckets/default/uploads/{upload}?key={parts}", b"", mode.read)
    return stored | dict.fromkeys((copy, parts), stored[source])


def send_key_in_failing_requests(http, access):
    url = Client(None, access.access_key, "another secret").presign("PUT", "/default/k", CUSTOMER.write)
    assert http("PUT", url, SECRET, key=False).status == 403
    assert http("GET", f"/objects/customer/{SIZES[0]}", **OTHER_CUSTOMER.read).status == 403
    assert http("PUT", "/objects/k", SECRET * 500, **CUSTOMER.write, content_md5=b64(bytes(16))).status == 400


def spellings(value):
    return value, value.hex().encode(), b64(value).rstrip("=").encode()


@pytest.mark.guarantee
def test_s29_no_file_has_plain_text_or_a_clients_key(folder):
    backup = folder.parent / "backup"
    with ClusterProcesses(init_cluster(folder)) as roles:
        http = Http(roles.access())
        stored = {mode.name: store_objects(http, mode) for mode in MODES}
        send_key_in_failing_requests(http, roles.access())
        for key, data in (("inline", CONTROL), ("chunk", CONTROL * 500)):
            assert http("PUT", f"/objects/{key}", data).status == 201
        trilith("backup", "add", backup, "--metadata-only", "--dir", folder, env=BACKUP_PASSWORD_ENV)
        (folder / "cluster.key").rename(folder / "moved")
        assert json.loads(trilith("check", "--read", "--json", "--dir", folder).stdout)["read"]["corrupt"] == 0
        (folder / "moved").rename(folder / "cluster.key")
    hidden = [data for mode in (KMS_DEFAULT, CUSTOMER) for data in stored[mode.name].values()]
    digests = {digest(data).digest() for data in hidden for digest in (hashlib.md5, hashlib.sha256)}
    keys = [text for value in (CUSTOMER_KEY, hashlib.md5(CUSTOMER_KEY).digest()) for text in spellings(value)]
    found = set()
    for file in filter(lambda path: path.is_file(), folder.parent.rglob("*")):
        data, is_chunk = file.read_bytes().rstrip(b"\0"), not {"space-1", "packs"}.isdisjoint(file.parts)
        texts = [SECRET, *keys, *(() if is_chunk else (*digests, *(digest.hex().encode() for digest in digests)))]
        assert [text for text in texts if text in data] == [], file
        found |= (
            {"chunk" if is_chunk else file.name if file == backup else file.parent.name} if CONTROL in data else set()
        )
    assert found >= {"chunk", "journal", "store", "backup"}, "a search finds what is stored in plain"
    for mode in MODES:
        for key, data in stored[mode.name].items():
            assert reader.read_object(folder, "default", key, CUSTOMER_KEY if mode.read else None) == data
