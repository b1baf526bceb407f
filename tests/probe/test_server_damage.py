"""Damage to each file of a stopped server, and copies of a running one. With `-s`, the tests print their counts.

A file gets a flipped bit or a block of zeros, or is truncated or deleted. The copies are made with tar, rsync and `cp
-a` while clients write, and every fourth copy waits for a compaction before it reads the packs.
"""

# ruff: noqa: T201 - the counts

import itertools
import shutil
import subprocess
import sys
import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from random import Random

import pytest

from api.client.s3 import S3Client
from api.migration.importing import listing
from cluster.config import FILE_NAME, load
from cluster.limits import KIB
from cluster.local.settings import change_settings
from tests.polling import block_until
from tests.probe.servers import Server, contents

pytestmark = pytest.mark.probe

ENCRYPTED = "encrypted-0"
PLAIN = {key: content for key, content in contents(28).items() if key.startswith(("inline", "packed"))}
PLAIN |= {key: content for key, content in contents(3).items() if key.startswith("file")}
OBJECTS = PLAIN | {ENCRYPTED: contents(1)[ENCRYPTED]}

FAULTS = ("flipped", "zeroed", "cut", "deleted")
CASES = (
    pytest.param(1, FAULTS, id="1-in turn", marks=pytest.mark.long),  # a crash of LMDB would end a whole simulation
    pytest.param(4, FAULTS, id="4-in turn", marks=pytest.mark.long),
    *(pytest.param(count, [one], id=f"{count}-{one}", marks=pytest.mark.soak) for count in (1, 4) for one in FAULTS),
)
"""The number of folders, and the faults that its files get in turn. Four folders have similar files, so the check takes
every second start. In the soak, each file gets each fault."""


def folders_in(parent, count):
    return [parent / f"d{number}" for number in range(1, count + 1)]


def fill(folders):
    """Two runs, so that the encrypted object has a pack of its own. Returns the key of a user."""
    with Server(*folders, new=True) as server:
        server.put({"inline-0": b"an older version", "deleted": b"gone"})
        server.put(PLAIN)
    with Server(*folders) as server:
        server.put({ENCRYPTED: OBJECTS[ENCRYPTED]})
        assert server.http.s3("DELETE", "/files/deleted").status == 204
        server.wait_ok()
        return server.add_user()


def damage(file, fault, random):
    """Hit a byte that is not zero, because much of a file may be preallocated. Returns the objects that were hit."""
    before = file.read_bytes()
    used = [at for at, byte in enumerate(before.rstrip(b"\0")) if byte]
    at, after = random.choice(used or [0]), bytearray(before or b"\0")
    if fault == "flipped":
        after[at] ^= 1 << random.randrange(8)
    elif fault == "zeroed":
        block = slice(at - at % 4096, at - at % 4096 + 4096)
        after[block] = bytes(len(after[block]))
    else:
        del after[at * (fault == "cut") :]
    file.unlink() if fault == "deleted" else file.write_bytes(after)
    if file.suffix != ".pack" and not file.match("space-1/*/*"):
        return set()
    inside = {key for key, content in PLAIN.items() if content in before}
    return {key for key in inside if PLAIN[key] not in after} if inside else {ENCRYPTED}


def together(files):
    """Four folders have many files, so each start gets several: one of a member, of two disks, of `run`, and a key or
    setting."""
    kinds = defaultdict(list)
    for file in files:
        top = file.parts[1] if len(file.parts) > 2 else ""
        kinds[top.partition("-")[0], top in ("chunk-1", "chunk-2")].append(file)
    return [[*filter(None, names)] for names in itertools.zip_longest(*kinds.values())]


def wait_named(server, keys):
    """The status names the first few."""
    block_until(lambda: any(f"files/{key}" in server.findings() for key in keys), logs=server.findings)
    assert server.status()["state"] != "ok"


def listed(server):
    with S3Client(server.http.access) as client:
        return {key for key, _ in listing.list_keys_with_versions(client, "files")}


@pytest.mark.guarantee
def test_a_flipped_bit_in_the_only_database_costs_nothing(folder):
    with Server(folder, new=True) as server:
        server.put(OBJECTS)
    database, content = folder / "meta-1/store/data.mdb", OBJECTS["inline-7"]
    before = database.read_bytes()
    assert content in before
    database.write_bytes(before.replace(content, bytes([content[0] ^ 1]) + content[1:]))
    with Server(folder) as server:
        server.wait_whole(OBJECTS)


@pytest.mark.parametrize(("count", "faults"), CASES)
def test_damage_to_any_file_costs_only_what_it_hit(folder, count, faults):
    folders, whole = folders_in(folder, count), folder.with_name("whole")
    user = fill(folders)
    folder.rename(whole)
    counts, failures = Counter(), {}
    files = sorted(one.relative_to(whole) for one in whole.rglob("*") if one.is_file())
    starts = [[name] for name in files] if count == 1 else together(files)[:: 2 if faults == FAULTS else 1]
    for number, names in enumerate(starts):
        shutil.copytree(whole, folder)
        fault = faults[number % len(faults)]
        hit = {key for name in names for key in damage(folder / name, fault, Random(f"{fault}{number}"))}
        try:
            with Server(*folders) as server:
                server.wait_whole({key: OBJECTS[key] for key in OBJECTS if count > 1 or key not in hit}, user)
                assert listed(server) == OBJECTS.keys()
                if lost := server.lacks({key: OBJECTS[key] for key in hit}):
                    wait_named(server, lost)
                else:
                    server.wait_ok()
                server.put({"new": b"new" * 5000})
            counts.update(starts=1, files=len(names), with_loss=bool(lost), objects_lost=len(lost))
        except Exception as error:  # noqa: BLE001 - the sweep goes on, and names all failures
            failures[str(names)] = error
            print(f"FAILED {count} {fault} {names}: {error!r}", file=sys.stderr)
        shutil.rmtree(folder)
    print(f"{count} folders, {faults}: {dict(counts)}", file=sys.stderr)  # a seed has no standard output
    assert not failures


BUSY = {"timings.trash_s": 0, "timings.horizon_s": 4, "limits.journal_segment_bytes": 256 * KIB}
BUSY |= {"limits.journal_tail_bytes": 1024 * KIB}
"""Garbage is collected, packs are compacted and the log is cut within seconds."""

COPIERS = (
    'tar -C "$1" -c --checkpoint=200 --checkpoint-action=exec="sleep 0.1" . | tar -C "$2" -x',
    'rsync -a --bwlimit=30m "$1/" "$2"',
    'cp -a "$1/." "$2"',
)
"""The first two are slowed down, so that the files are of different times."""


def copy_around_compaction(server, folder, target):
    """Copy the files that exist at the start: the packs after the next compaction, and all others before it."""
    packs = [*folder.rglob("packs/*")]
    subprocess.run(["rsync", "-a", "--exclude=packs/*", f"{folder}/", target], check=False, capture_output=True)
    before = server.compactions()
    block_until(server.compactions, lambda count: count > before)
    for file in packs:
        with suppress(FileNotFoundError):
            shutil.copy2(file, target / file.relative_to(folder))


def content_of(key):
    random = Random(key)
    return random.randbytes(random.choice((900, 3000, 5000, 5000, 9000, 20_000, 20_000, 300_000)))


@contextmanager
def under_load(server):
    """Writes objects and deletes most of them again. Gives the growing list of those that stay."""
    kept, stop = [], threading.Event()

    def write():
        for number in itertools.takewhile(lambda _: not stop.wait(0.03), itertools.count()):
            assert server.http.s3("PUT", f"/files/k{number}", content_of(f"k{number}")).status == 200
            if number % 20 == 0:
                kept.append(f"k{number}")
            elif number > 20:
                assert server.http.s3("DELETE", f"/files/k{number - 20}").status == 204

    with ThreadPoolExecutor() as threads:
        writing = threads.submit(write)
        try:
            yield kept
        finally:
            stop.set()
        writing.result()


def lost_and_named(copy, keys):
    """The keys that cannot be read, once the status names lost objects. An object can also return, because the steward
    finds a late replica that the copied metadata does not know."""
    objects = {key: content_of(key) for key in keys}
    if lost := copy.lacks(objects):
        try:
            block_until(lambda: "files/" in copy.findings(), logs=copy.findings)  # one failed read must be enough
        except TimeoutError:
            if lost := copy.lacks(objects):
                raise
    return lost


@pytest.mark.sample("1-4", "4-1", rest="soak")
@pytest.mark.parametrize(("count", "copies"), [(1, 4), (4, 1), (1, 20), (4, 20)])
def test_a_copy_under_writes_has_every_unchanged_object(folder, count, copies):
    folders, target = folders_in(folder, count), folder.with_name("copy")
    user, unchanged, counts = fill(folders), dict(OBJECTS), Counter()
    change_settings(load(folders[0] / FILE_NAME), BUSY, write=True)
    with Server(*folders) as original, under_load(original) as kept:
        block_until(original.compactions)
        for copier in itertools.islice(itertools.cycle((*COPIERS, None)), copies):
            target.mkdir()
            unchanged |= {key: content_of(key) for key in [*kept]}
            counts["compactions"] -= original.compactions()
            if copier:
                subprocess.run(["sh", "-c", copier, "sh", folder, target], check=False, capture_output=True)
            else:
                copy_around_compaction(original, folder, target)
            counts["compactions"] += original.compactions()
            with Server(*folders_in(target, count)) as copy:
                copy.wait_whole(unchanged, user)
                lost = lost_and_named(copy, listed(copy) - unchanged.keys())
                if not lost:
                    copy.wait_ok()
                copy.put({"new": b"new" * 5000})
            counts.update(copies=1, unchanged=len(unchanged), changed_and_lacking=len(lost))
            shutil.rmtree(target)
    print(f"{count} folders: {dict(counts)}")
    assert counts["compactions"] or copies == 1
