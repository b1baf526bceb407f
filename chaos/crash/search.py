"""Checks the crash states of a recorded run. A member must open each state without error, and still have everything
that it acknowledged.

A member runs a few hundred operations under strace. After each system call that changed a file, the search creates the
states that a crash could leave at that point (`chaos.crash.file_model`), and starts a member on each state
(`chaos.crash.check`). There are far too many states to try them all, so the search tries all unsynced data, none of it,
each single change missing, and some random subsets. Equal states are checked once. Everything that was acknowledged
before a call must be in every crash state after that call.
"""

import contextlib
import random
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path, PurePath

import msgspec

from chaos.crash import trace
from chaos.crash.check import RecoveredState, ReferenceEntry, describe_lost_state
from chaos.crash.file_model import CrashOutcome, FileSystemModel
from chaos.crash.trace import Acknowledgement, SystemCall
from chaos.crash.workload import operation_number_from_key
from cluster.config import FILE_NAME, FORMAT, Config, MemberConfig, dump, load
from cluster.feature_level import LEVEL
from cluster.limits import KIB, MIB, Limits
from metaraft.journal.records import HEADER_BYTES, RecordKind, SegmentHeader, decode_header
from metaraft.protocol.envelope import Batch, Envelope
from metaraft.raft.log import Entry
from metaraft.storage.database import Store
from metaraft.storage.member_folder import create_member_files

LIMITS = Limits(
    map_bytes=64 * MIB,
    preallocate_bytes=64 * KIB,
    free_bytes_min=0,
    free_percent_min=0.0,
    journal_segment_bytes=64 * KIB,
)
"""The limits of the recorded member. Its journal segments are small, so that the run creates several segments and
deletes old ones."""

_MEMBER = "meta-1"
_LOCKS = frozenset({"lock", "lock.mdb"})
_SYNCED_FLAGS = ("O_DSYNC", "O_SYNC")

_decode_batch = msgspec.msgpack.Decoder(Batch).decode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode
_decode_found = msgspec.json.Decoder(RecoveredState).decode


class Report(msgspec.Struct, kw_only=True):
    """The statistics and violations of a crash-state search.

    * `calls` counts the system calls that changed or synced a file.
    * `prefixes` is the number of calls after which crashes were simulated.
    * `states` is the number of checked crash states, and `distinct` is the number of different states among them.
    * `behind` is the number of states whose database was behind the journal.
    """

    operations: int = 0
    calls: dict[str, int] = {}
    prefixes: int = 0
    states: int = 0
    distinct: int = 0
    behind: int = 0
    violations: list[str] = []


class StraceRecording:
    """An strace recording of a member that runs a workload. It is created in `folder`, which must be empty.

    With `on_hard_drive`, the member commits its database in rare checkpoints.
    """

    def __init__(self, folder: Path, operations: int, *, on_hard_drive: bool = False) -> None:
        self._module = "chaos.crash.hard_drive_member" if on_hard_drive else "metaraft"
        self._folder = folder
        self.operations = operations
        self.config: Config
        self.initial_folder = folder / "before"
        """A copy of the member's folder from before the member started."""
        self.trace_file = folder / "strace"
        self.acknowledgements_file = folder / "marks"
        self.config_file = folder / FILE_NAME

    @property
    def member_folder(self) -> Path:
        """The data folder of the recorded member."""
        return self._folder / _MEMBER

    def record_workload(self) -> None:
        """Run the workload under strace to create the recording.

        Raises RuntimeError if strace is not installed, and subprocess.CalledProcessError if the workload fails.
        """
        strace = shutil.which("strace")
        if strace is None:
            raise RuntimeError("strace is needed: apt-get install strace")
        (self._folder / "s").mkdir(mode=0o700)
        member = MemberConfig(
            name=_MEMBER, slot=1, incarnation=secrets.token_hex(16), listen="unix:s/1", directory=_MEMBER
        )
        created = Config(
            format=FORMAT, cluster_id=secrets.token_hex(16), member=(member,), limits=LIMITS, founding_level=LEVEL
        )
        self.config_file.write_text(dump(created))
        self.config = load(self.config_file)
        create_member_files(self.config, self.config.member[0])
        shutil.copytree(self.member_folder, self.initial_folder)
        tracing = [strace, "-f", "-y", "-xx", "-s", str(trace.STRING_BYTES_MAX), f"--trace={trace.TRACED_CALLS}"]
        tracing.append("--seccomp-bpf")  # makes strace stop the process only for the traced calls
        client = [sys.executable, "-P", "-m", "chaos.crash.workload"]
        arguments = [str(self.config_file), str(self.operations), str(self.acknowledgements_file), self._module]
        # The command runs only strace and a module of this package, so its arguments are trusted.
        subprocess.run([*tracing, "-o", str(self.trace_file), *client, *arguments], check=True)  # noqa: S603

    def initial_files(self, kind: type[FileSystemModel] = FileSystemModel) -> FileSystemModel:
        """Return a model of the member's files as they were before it started, with all data synced."""
        found = (path for path in self.initial_folder.rglob("*") if path.is_file() and path.name not in _LOCKS)
        return kind({self.member_folder / path.relative_to(self.initial_folder): path.read_bytes() for path in found})


@dataclass
class SystemCallReplay:
    """Replays the system calls of a recording on a model of the files."""

    recording: StraceRecording
    files: FileSystemModel
    on_unlink: Callable[[bytes], None] = lambda content: None
    counts: dict[str, int] = field(default_factory=dict)
    _positions: dict[int, int] = field(default_factory=dict)
    _sync_writes: set[int] = field(default_factory=set)
    _links: dict[PurePath, PurePath] = field(default_factory=dict)
    _syncs: dict[int, int] = field(default_factory=dict)

    def run(self) -> Iterator[Acknowledgement | None]:
        """Replay all calls. Yield None after each call that changed or synced a file, and yield each
        acknowledgement."""
        for call in trace.parse_system_calls(self.recording.trace_file):
            path = trace.parse_descriptor_path(call.argument)
            if path == self.recording.acknowledgements_file and not call.ended:
                yield Acknowledgement(int(trace.parse_string_arguments(call.argument)[0]))
            elif call.result >= 0 and self._apply_call(call, path):
                self.counts[call.name] = self.counts.get(call.name, 0) + 1
                yield None

    def _is_modelled_path(self, path: PurePath | None) -> bool:
        return path is not None and path.is_relative_to(self.recording.member_folder) and path.name not in _LOCKS

    def _apply_call(self, call: SystemCall, path: PurePath | None) -> bool:
        if call.name == "openat" or "rename" in call.name or "link" in call.name:
            return call.ended and self._apply_path_call(call)
        if path is None or not self._is_modelled_path(path):
            return False
        files, argument = self.files, call.argument
        if not call.ended:
            if call.name in ("fsync", "fdatasync"):
                self._syncs[call.thread] = files.last_change_number
            return False
        numbers = trace.parse_integer_arguments(argument)
        fd = numbers[0]
        match call.name:
            case "lseek":
                self._positions[fd] = call.result
                return False
            case "write" | "writev":
                data = b"".join(trace.parse_string_arguments(argument))[: call.result]
                self._write(fd, path, self._positions.get(fd, 0), data)
                self._positions[fd] = self._positions.get(fd, 0) + call.result
            case "pwrite64" | "pwritev":
                self._write(fd, path, numbers[-1], b"".join(trace.parse_string_arguments(argument))[: call.result])
            case "ftruncate":
                files.resize(path, numbers[-1])
            case "fallocate" if numbers[1] == 0:
                files.resize(path, numbers[2] + numbers[3], extend_only=True)
            case "fsync" | "fdatasync":
                files.sync(path, self._syncs.pop(call.thread))
            case _:
                raise ValueError(f"the file model does not support the system call {call.name}: {argument[:200]}")
        return True

    def _write(self, fd: int, path: PurePath, offset: int, data: bytes) -> None:
        self.files.write(path, offset, data)
        if fd in self._sync_writes:
            self.files.sync(path, self.files.last_change_number)

    def _apply_path_call(self, call: SystemCall) -> bool:
        files = self.files
        paths = [PurePath(text.decode()) for text in trace.parse_string_arguments(call.argument)]
        if call.name == "openat":
            paths = [self._links.get(path, path) for path in paths]
        if not any(self._is_modelled_path(path) for path in paths):
            return False
        match call.name, paths:
            case "openat", [path]:
                self._positions[call.result] = 0
                self._sync_writes.discard(call.result)
                if any(flag in call.argument for flag in _SYNCED_FLAGS):
                    self._sync_writes.add(call.result)
                if path not in files and "O_CREAT" in call.argument:
                    files.create(path)
                    return True
                if "O_TRUNC" in call.argument:
                    files.resize(path, 0)
                    return True
                return False
            # A symlink that `metaraft.rows.lock_table` creates outside the folder.
            case "symlink", [path, link] if not self._is_modelled_path(link):
                self._links[link] = path
                return False
            case "rename", [path, new]:
                files.rename(path, new)
            case "unlink", [path]:
                self.on_unlink(files.content(path))
                files.unlink(path)
            case _:
                raise ValueError(f"the file model does not support the system call {call.name}: {paths}")
        return True


def build_reference_log(
    recording: StraceRecording, folder: Path
) -> tuple[list[ReferenceEntry], dict[int, ReferenceEntry]]:
    """Reconstruct the member's complete log from an strace recording, to compare crash states with.

    Returns all log entries with the set hash (checksum of all rows) after each, and a mapping from each operation to
    its entry. `folder` is used for a scratch database.
    """
    entries: dict[int, tuple[int, bytes]] = {}

    def collect_entries(content: bytes) -> None:
        header = decode_header(content[:HEADER_BYTES])
        if not isinstance(header, SegmentHeader):
            return  # skips a journal segment without a complete header
        records = header.codec.iter_records(lambda length, at: content[at : at + length], HEADER_BYTES, len(content))
        for record in records:
            if record.kind == RecordKind.ENTRY:
                entries[record.index] = record.term, bytes(record.data)

    replay = SystemCallReplay(recording, recording.initial_files(), collect_entries)
    for _ in replay.run():
        pass
    for content in replay.files.contents_after_crash(
        CrashOutcome(frozenset(range(replay.files.last_change_number + 1)))
    ).values():
        collect_entries(content)
    shutil.copytree(recording.initial_folder / "store", folder)
    steps: list[ReferenceEntry] = []
    entry_by_operation: dict[int, ReferenceEntry] = {}
    store = Store.open(folder, cluster_id=recording.config.cluster_id, limits=LIMITS)
    with contextlib.closing(store):
        steps.append(ReferenceEntry(0, 0, b"", store.summarize().set_hash))
        for index in range(1, max(entries) + 1):
            term, data = entries[index]
            store.apply([Entry(index, term, data)])
            steps.append(ReferenceEntry(index, term, data, store.summarize().set_hash))
            for raw in _decode_batch(data).envelopes if data else ():
                entry_by_operation.setdefault(operation_number_from_key(_decode_envelope(raw).key), steps[-1])
    return steps, entry_by_operation


class RecoveryCheckerProcess:
    """Runs `chaos.crash.check` in a subprocess, which is restarted if it crashes."""

    def __init__(self, config_file: Path, steps_file: Path) -> None:
        self._command = [sys.executable, "-P", "-m", "chaos.crash.check", str(config_file), str(steps_file)]
        self._process: subprocess.Popen[str] | None = None

    def check(self, folder: Path) -> RecoveredState:
        """Start a member on a folder in the subprocess, and return the state that it recovered."""
        if self._process is None:
            # The command runs only a module of this package, so its arguments are trusted.
            self._process = subprocess.Popen(self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)  # noqa: S603
        process = self._process
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(f"{folder}\n")
        process.stdin.flush()
        line = process.stdout.readline()
        if line:
            return _decode_found(line)
        self._process = None
        process.communicate()
        return RecoveredState(
            error=f"the process that checks crash states exited with code {process.returncode}",
            signal=max(0, -process.returncode),
        )

    def close(self) -> None:
        """Stop the checking subprocess."""
        if self._process is not None:
            self._process.communicate()


class CrashStateSearch:
    """Enumerates and checks the crash states of a recording. The same seed always produces the same states."""

    def __init__(
        self, recording: StraceRecording, model_class: type[FileSystemModel], *, subsets: int, seed: int
    ) -> None:
        self._recording = recording
        self._model_class = model_class
        self._subsets = subsets
        self._seed = seed
        self._results_by_state: dict[object, RecoveredState] = {}

    def count_states(self) -> int:
        """Return the total number of file states that a crash could leave during the recorded run, as enumerated by
        this search."""
        return sum(1 for _ in self._iterate_crash_states(Report()))

    def run(
        self,
        entry_by_operation: dict[int, ReferenceEntry],
        checker: RecoveryCheckerProcess,
        folder: Path,
        stride: int,
        say: Callable[[str], None],
    ) -> Report:
        """Check every `stride`-th crash state, using `folder` for its files. `entry_by_operation` maps each operation
        to its log entry."""
        slot = self._recording.config.member[0].slot
        report = Report(operations=len(entry_by_operation))
        for number, (acknowledged, files, choice) in enumerate(self._iterate_crash_states(report)):
            if number % stride:
                continue
            report.states += 1
            found, seen = self._check_crash_state_with_cache(files, choice, checker, folder, report)
            wrong = "" if seen else found.error
            last = max(
                (entry_by_operation[operation] for operation in acknowledged), key=lambda step: step.index, default=None
            )
            if last is not None and not found.error:
                wrong = describe_lost_state(found, last, slot)
            if wrong:
                report.violations.append(f"crash state {number}, after file change {report.prefixes}: {wrong}")
                say(report.violations[-1])
        return report

    def _iterate_crash_states(self, report: Report) -> Iterator[tuple[set[int], FileSystemModel, CrashOutcome]]:
        replay, rng = (
            SystemCallReplay(self._recording, self._recording.initial_files(self._model_class)),
            random.Random(self._seed),
        )
        acknowledged: set[int] = set()
        for event in replay.run():
            if event is not None:
                acknowledged.add(event.operation)
                continue
            report.prefixes += 1
            for choice in replay.files.crash_outcomes(rng, self._subsets):
                yield acknowledged, replay.files, choice
        report.calls = dict(sorted(replay.counts.items()))

    def _check_crash_state_with_cache(
        self,
        files: FileSystemModel,
        choice: CrashOutcome,
        checker: RecoveryCheckerProcess,
        folder: Path,
        report: Report,
    ) -> tuple[RecoveredState, bool]:
        """Check a crash state unless an equal state was checked before. Return the result, and whether it is the cached
        result of that earlier check."""
        identity = files.crash_state_key(choice)
        if identity in self._results_by_state:
            return self._results_by_state[identity], True
        write_crash_state(folder, self._recording.member_folder, files.contents_after_crash(choice))
        self._results_by_state[identity] = found = checker.check(folder)
        report.distinct += 1
        report.behind += found.applied < found.last
        return found, False


def write_crash_state(folder: Path, root: Path, contents: dict[PurePath, bytes]) -> None:
    """Replace the content of `folder` with a member's files. The paths in `contents` are below the member's original
    folder `root`."""
    shutil.rmtree(folder, ignore_errors=True)
    (folder / "journal").mkdir(parents=True)
    (folder / "store").mkdir()
    for path, content in contents.items():
        (folder / path.relative_to(root)).write_bytes(content)


def check_crash_states(
    recording: StraceRecording,
    *,
    subsets: int,
    seed: int,
    states_max: int | None,
    say: Callable[[str], None],
    kind: type[FileSystemModel] = FileSystemModel,
) -> Report:
    """Check all crash states of a recording, or about `states_max` states spread over the run.

    `kind` is the class that models the file system.
    """
    memory = Path("/dev/shm")  # noqa: S108 - fsync costs nothing in memory, and these files need no durability
    with tempfile.TemporaryDirectory(prefix="trilith-crash-", dir=memory if memory.is_dir() else None) as name:
        work = Path(name)
        steps, entry_by_operation = build_reference_log(recording, work / "reference")
        if set(range(1, recording.operations + 1)) != set(entry_by_operation):
            raise RuntimeError("the log of the recorded run does not contain all operations")
        (work / "steps").write_bytes(msgspec.msgpack.encode(steps))
        crashes = CrashStateSearch(recording, kind, subsets=subsets, seed=seed)
        total = crashes.count_states()
        say(
            f"recorded {len(entry_by_operation)} operations in {len(steps) - 1} log entries; "
            f"there are {total} crash states"
        )
        stride = 1 if states_max is None else max(1, total // states_max)
        with contextlib.closing(RecoveryCheckerProcess(recording.config_file, work / "steps")) as checker:
            return crashes.run(entry_by_operation, checker, work / "state", stride, say)
