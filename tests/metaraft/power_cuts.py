"""The states in which a power cut can leave a disk in memory, and the moments at which it can happen."""

from collections.abc import Callable, Iterator

from chaos.sim.cluster.disk import MemoryDisk, SurvivingBytes


def pending_writes(disk: MemoryDisk) -> list[int]:
    """Lengths of the pending writes, in the order in which `power_cut` calls `keep` (1: a change of size)."""
    lengths: list[int] = []

    def note(length: int) -> int:
        lengths.append(length)
        return 0

    disk.power_cut(note)
    return lengths


def cuts(disk: MemoryDisk) -> Iterator[MemoryDisk]:
    """The disks after possible power cuts: the pending bytes torn at each byte, each write alone lost, each alone
    kept."""
    lengths, names = pending_writes(disk), len(disk.names_pending)

    def keeping(kept: list[int]) -> SurvivingBytes:
        left = iter(kept)
        return lambda length: next(left)

    alone = [{at} for at in range(names) if names > 1]
    for names_kept in (*alone, *(range(kept) for kept in range(names + 1))):
        yield disk.power_cut(keeping([0] * len(lengths)), names_kept)
        yield disk.power_cut(keeping(lengths), names_kept)
        if len(names_kept) < names:
            continue
        for torn, length in enumerate(lengths):
            for byte in range(1, length + 1):
                yield disk.power_cut(keeping([*lengths[:torn], byte, *[0] * (len(lengths) - torn - 1)]), names_kept)
        for one in range(len(lengths)):
            lost = [0 if at == one else length for at, length in enumerate(lengths)]
            kept = [length if at == one else 0 for at, length in enumerate(lengths)]
            yield disk.power_cut(keeping(lost), names_kept)
            yield disk.power_cut(keeping(kept), names_kept)


def moments(
    act: Callable[[], object], disk: MemoryDisk, synced: Callable[[], int] = lambda: 0
) -> list[tuple[MemoryDisk, int]]:
    """Copies of the disk, and how much was durable, before each call that changes it and at the end."""
    seen: list[tuple[MemoryDisk, int]] = []

    def note(name: str) -> None:
        if name != "read":
            seen.append((disk.copy(), synced()))

    disk.on_call = note
    act()
    disk.on_call = lambda name: None
    seen.append((disk.copy(), synced()))
    return seen
