"""A damaged key hides no row from a client's read."""

from contextlib import closing, suppress

from cluster.errors import Corrupt
from cluster.limits import MIB
from metaraft.rows.lmdb import DATA_FILE, LmdbRows, open_environment
from metaraft.rows.verified_gaps import GapVerifyingReader
from metaraft.snapshot.snapshot_file import open_snapshot


def test_each_read_is_right_or_fails_whichever_key_is_damaged(tmp_path):
    rows = [(b"key-%02d." % number, bytes([number]) * 300) for number in range(40)]
    with closing(open_environment(tmp_path, MIB, create=True)) as env, env.begin(write=True) as txn:
        for row in rows:
            LmdbRows(txn, 0).put(*row)
    good, answered = (file := tmp_path / DATA_FILE).read_bytes(), 0
    for at in (at for at in range(len(good)) if good.startswith(b"key-", at)):
        for letter in (b"a", b"z"):
            file.write_bytes(good[:at] + letter + good[at + 1 :])
            with open_snapshot(file) as txn:
                reader = GapVerifyingReader(txn)
                for number, (key, value) in enumerate(rows):
                    with suppress(Corrupt):
                        assert reader.get(key) == value
                    with suppress(Corrupt):
                        assert reader.first(key[:-1], b"l") == (key, value)
                    with suppress(Corrupt):
                        assert [*reader.scan(key[:-1], b"l")] == rows[number:]
                        answered += 1
    assert answered > 1000
