"""The vector of docs/internals/formats.md holds, and an independent reader decrypts what is stored."""

import hashlib
import re
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest
from cryptography.exceptions import InvalidTag

from api.core.encryption.cipher import ObjectKey, PartKey, PartSecret, part_list_authentication_tag
from api.core.encryption.sealing import seal, wrapped_key_associated_data
from tests.api.core.encryption import reader
from tests.api.core.encryption.modes import ENCRYPTED, running_store
from tests.api.whole_cluster import CLUSTER_KEY

TEXT = b"Trilith keeps this secret."
PAGE = Path(__file__).parents[4] / "docs" / "internals" / "formats.md"


def vector():
    """The values of the test vector on the page, by name."""
    block = PAGE.read_text().partition("### Test vector")[2].split("```")[1]
    return {name: bytes.fromhex(value) for name, value in re.findall(r"^(\w+(?: \w+)?): +([0-9a-f\s]+)$", block, re.M)}


def test_the_cipher_gives_the_documented_vector():
    key, part_key, md5 = ObjectKey(b"\2" * 32, hides_digests=True), PartKey(b"\3" * 32), hashlib.md5(TEXT).digest()
    ciphertext = part_key.apply_keystream(0, TEXT)
    with patch("os.urandom", lambda size: b"\4" * size):
        assert vector() == {
            "ciphertext": ciphertext,
            "wrapped key": seal(b"\1" * 32, "object key", key.secret, wrapped_key_associated_data("customer", "", {})),
            "part seal": key.encrypt_part_secret(1, len(TEXT), ciphertext, PartSecret(part_key, md5, b"")),
            "list tag": part_list_authentication_tag(key.list_key, [(1, len(TEXT))]),
            "ETag": key.md5_for_metadata_row(1, md5),
        }


def test_the_reader_decrypts_the_documented_vector():
    values = vector()
    encryption = ["customer", [values["wrapped key"], "", "", 0], {}, False, values["list tag"]]
    assert reader.decrypt(encryption, b"\1" * 32, [(1, values["part seal"], values["ciphertext"])], None) == TEXT
    with pytest.raises(InvalidTag):
        reader.decrypt(encryption, b"\1" * 32, [(1, values["part seal"], values["ciphertext"][::-1])], None)


def test_the_reader_is_independent():
    source = Path(reader.__file__).read_text()
    assert not re.search(r"^\s*(from|import) (api|chunkd|cluster|metaraft|tests)\b", source, re.M)


@pytest.mark.slow
async def test_the_reader_decrypts_objects_from_the_disks():
    data = Random(1).randbytes(200_000)
    async with running_store(members=1) as store:
        for mode in ENCRYPTED:
            await store.put(f"{mode.name}/inline", TEXT, mode)
            await store.put(f"{mode.name}/chunks", data, mode)
            await store.multipart(f"{mode.name}/parts", [data[:70_001], data[70_001:]], mode)
        await store.cluster.stop("meta-1")
        folder = Path(store.cluster.config.base)
        (folder / "cluster.key").write_text(CLUSTER_KEY.hex() + "\n")
        for mode in ENCRYPTED:
            for key, content in (("inline", TEXT), ("chunks", data), ("parts", data)):
                assert (
                    reader.read_object(folder, "bucket", f"{mode.name}/{key}", mode.key if mode.read else None)
                    == content
                )
