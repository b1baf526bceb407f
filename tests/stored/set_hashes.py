"""Computes the set hashes of a stored cluster: that of its database, and that after each entry of its journal.

`set-hashes.json` has the results of the program that made each cluster, as `record` computes them.
For 4288a60 the imports and the calls of `Store` were changed to the names that they have in that commit.
"""

import contextlib
import json
import tempfile
from pathlib import Path
from typing import Any

from cluster.config import FILE_NAME, Config, load
from cluster.limits import MIB, Limits
from metaraft.journal.journal import Journal
from metaraft.storage.database import Store
from metaraft.storage.member_folder import initial_membership, journal_directory, store_directory
from tests.stored import unpack

_LIMITS = Limits(map_bytes=256 * MIB)


def of_database(folder: Path) -> dict[str, Any]:
    """The state of the database in an unpacked cluster, after its rows have been verified against its set hash."""
    config = load(folder / FILE_NAME)
    with contextlib.closing(Store.open(store_directory(config, config.member[0]), **_arguments(config))) as store:
        store.verify_rows()
        return _state(store)


def rows_of(folder: Path) -> dict[bytes, bytes]:
    """The replicated rows of the database in an unpacked cluster."""
    config = load(folder / FILE_NAME)
    store = Store.open(store_directory(config, config.member[0]), **_arguments(config))
    with contextlib.closing(store), store.reader() as rows:
        return {bytes(key): bytes(value) for key, value in rows.scan(b"\x01", b"\xff")}


def of_journal(folder: Path, applied: int) -> tuple[dict[str, Any], list[str]]:
    """Apply the journal up to the index `applied` to an empty database.

    Returns the last state and the first digits of the set hash after each entry. These also cover the rows that later
    entries change or delete.
    """
    config = load(folder / FILE_NAME)
    (member,) = config.member
    journal = Journal.open(
        journal_directory(config, member), cluster_id=config.cluster_id, slot=member.slot, limits=_LIMITS
    )
    with contextlib.closing(journal):
        entries = journal.entries(1, applied + 1, 64 * MIB)
    Store.create(folder / "replayed", founding_level=config.founding_level, **_arguments(config))
    with contextlib.closing(Store.open(folder / "replayed", **_arguments(config))) as store:
        history = []
        for entry in entries:
            store.apply([entry])
            history.append(store.summarize().set_hash[:8])
        return _state(store), history


def _arguments(config: Config) -> dict[str, Any]:
    return {"cluster_id": config.cluster_id, "limits": _LIMITS, "initial_membership": initial_membership(config)}


def _state(store: Store) -> dict[str, Any]:
    facts = store.summarize()
    return {"applied": facts.applied, "level": facts.level, "rows": facts.rows, "set hash": facts.set_hash}


def record(name: str) -> None:
    """Add the hashes of a stored cluster to `set-hashes.json`."""
    with tempfile.TemporaryDirectory() as made:
        unpack(name, Path(made))
        state = of_database(Path(made))
        replayed, history = of_journal(Path(made), state["applied"])
    assert replayed == state
    file = Path(__file__).with_name("set-hashes.json")
    entry = f' "{name}": {{\n  "state": {json.dumps(state)},\n  "history": {json.dumps(history)}\n }}'
    file.write_text(file.read_text().removesuffix("\n}\n") + f",\n{entry}\n}}\n")
