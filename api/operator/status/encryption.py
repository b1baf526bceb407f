"""The state of named keys in the status, and whether the cluster key is kept apart from the data."""

from collections.abc import Collection, Iterator
from pathlib import Path

import trio

from api.kms.problems import KeyProblems
from api.kms.registry import read_keys
from api.operator.schema import EncryptionFacts
from cluster.errors import TrilithError
from cluster.text import plural
from cluster.volumes import volume_of
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata

_NAMED_MAX = 5


class EncryptionStatus:
    """Reads the facts of encryption, as this process sees them."""

    def __init__(self, meta: Metadata, problems: KeyProblems, cluster_key: Path) -> None:
        self._meta = meta
        self._problems = problems
        self._cluster_key = cluster_key

    async def read(self, drives: Collection[str], deadline: float) -> EncryptionFacts | None:
        """The facts, or None if the metadata does not respond. `drives` hold members and chunk daemons."""
        try:
            listed = await read_keys(MetaCalls(self._meta, until=deadline))
        except TrilithError:
            return None
        keys = [one.key for one in listed if one.key is not None]
        drive = (await trio.to_thread.run_sync(volume_of, self._cluster_key)).drive if keys else ""
        unreadable = sum(one.unreadable for one in listed)
        return EncryptionFacts(
            keys=len(keys),
            disabled=sum(not key.enabled for key in keys),
            encrypted=sum(use.total for one in listed for use in one.uses) - unreadable,
            outdated=sum(one.outdated for one in listed),
            unreadable=unreadable,
            problems=await self._problems.find(listed),
            cluster_key_on_data_drive=bool(drive) and drive in drives,
        )


def encryption_reasons(facts: EncryptionFacts) -> Iterator[str]:
    """Why the state is not `ok`."""
    for name, problem in [*facts.problems.items()][:_NAMED_MAX]:
        yield f"the key {name} cannot be used: {problem}"
    if (more := len(facts.problems) - _NAMED_MAX) > 0:
        yield f"{plural(more, 'more key')} cannot be used; `trilith kms list` says why"


def encryption_notes(facts: EncryptionFacts) -> Iterator[str]:
    """The lines of the status, if there are keys or there were some."""
    if facts.keys:
        disabled = f" ({facts.disabled} disabled)" if facts.disabled else ""
        outdated = f", {facts.outdated:,} to be rewrapped" if facts.outdated else ""
        counts = f"{plural(facts.keys, 'key')}{disabled} for {plural(facts.encrypted, 'object')}{outdated}"
        yield f"encryption: {counts}; they are lost without cluster.key, so keep a copy of that file"
    if facts.cluster_key_on_data_drive:
        yield "cluster.key is on a drive with data, so whoever gets that drive can decrypt it: see docs/encryption.md"
    if facts.unreadable:
        yield f"the key of {plural(facts.unreadable, 'object')} was removed; `trilith check` names the objects"
