"""The status of disks on three hosts."""

from api.operator.schema import ChunkdFacts, StatusFacts
from tests.api.cli.status_facts import facts_of, status_of


def three_hosts(*down: int, full: tuple[int, ...] = ()) -> StatusFacts:
    """Six disks. Host 1 has the disks 1 and 4, host 2 has 2 and 5, and host 3 has 3 and 6."""
    chunkds = []
    for number in range(1, 7):
        host, state = f"10.0.0.{(number - 1) % 3 + 1}", "down" if number in down else "full" if number in full else "ok"
        facts = {"up": number not in down, "zone": host, "host": host, "state": state, "weight": 100}
        chunkds.append(facts_of(ChunkdFacts, name=f"chunk-{number}", **facts))
    return status_of([], chunkds)
