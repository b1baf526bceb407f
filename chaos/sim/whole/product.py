"""Adapts the product to run all its processes inside one real process. This module is the complete list of the
product's parts that the simulator replaces."""

import copy
import datetime
import hashlib
import importlib
import itertools
import math
import os
import pkgutil
import re
import sys
import time
import tomllib
from collections.abc import Callable, Iterator
from functools import cache, partial
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import msgspec
lazy from cryptography.hazmat.primitives.asymmetric import ec, x25519
lazy from structlog import _config, processors
lazy from werkzeug.routing import Rule

from api.host.folders import mount_records
from chaos.sim.machine import files
from chaos.sim.machine.programs import call_in_process
from chaos.sim.machine.scheduler import WORLD, deterministic_id, do_nothing, replace_attributes, wall_time
lazy from api.cli import times
lazy from api.cli.main import main
lazy from api.cli.users import cluster_key
lazy from api.host.backup import destination
lazy from api.migration.minio import run_server
lazy from api.runtime.server import kept_ports
lazy from api.steward.host_sync import restarts
lazy from chunkd.protocol import host_ceiling
lazy from chunkd.protocol.cached_files import folder_for_cached_reads
lazy from chunkd.store import store
lazy from cluster import disk, identity, idle, installed, process, volumes, waits, wall_clock, work_folder
lazy from cluster.errors import Unavailable
lazy from cluster.local import forks, public
lazy from cluster.node_keys import peer_check
lazy from cluster.rpc.shared_memory import SharedMemory
lazy from metaraft.rebuild import isolation
lazy from metaraft.rows import cold_pages, lock_table
lazy from metaraft.rows.verified_pages import VerifiedTree
lazy from metaraft.server import member
lazy from metaraft.storage import applier
lazy from trilith._client import failover

PACKAGES = ("cluster", "chunkd", "metaraft", "api", "trilith")

_UNUSED = re.compile(r"\.(edge|senders|ldap|importing|tracing|windows)\b")
"""Matches the modules that are not imported, because they need optional libraries or another operating system, or
because no seed uses them."""

_LIBRARIES = (
    "cryptography.x509",
    "tomlkit",
    "compression.zstd",
    "humanize.filesize",
    "humanize.time",
    "_strptime",
    "encodings.idna",
    "encodings.ascii",
)


def import_libraries() -> None:
    """Import the libraries that the product imports lazily, so that no seed spends time on that."""
    for name in _LIBRARIES:
        importlib.import_module(name)


def install() -> None:
    for package in PACKAGES:
        for found in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
            if not _UNUSED.search(found.name):
                importlib.import_module(found.name)
    _replace_system_calls()
    _replace_process_forking()
    _follow_moved_database_maps()
    _make_globals_process_local()
    _make_keys_and_dates_deterministic()
    _make_hashes_deterministic()
    _cache_pure_functions()
    _lower_large_transaction_threshold()


def use_hard_drives() -> None:
    """Make members and chunk daemons write as they do on hard drives: with rare checkpoints, and larger packed
    chunks."""
    for module in (store, member):
        replace_attributes(module, is_on_spinning_drive=lambda _: True)
    replace_attributes(waits, FAST_SYNC_S_MAX=0)


def replace_in_all_modules(old: object, new: object) -> None:
    """Replace a function or a class in all modules that have imported it."""
    for module in _product_modules():
        vars(module).update({name: new for name, value in vars(module).items() if value is old})


def _product_modules() -> Iterator[ModuleType]:
    found = (module for name, module in [*sys.modules.items()] if name.partition(".")[0] in PACKAGES)
    return filter(None, found)  # None blocks the import of a module


def _replace_system_calls() -> None:
    """Replace the system calls that the product makes through the C library, or on resources that all simulated hosts
    would share."""
    replace_in_all_modules(disk.allocate, files.allocate)
    replace_attributes(disk.Disk, sync_filesystem=staticmethod(files.sync_drive), set_direct_io=do_nothing)
    replace_attributes(disk.Disk, open_nowait=lambda self, path: self.open_readonly(Path(path.decode())))
    replace_attributes(disk.Disk, needs_drive_to_open=lambda _self, _path: False)
    replace_in_all_modules(
        folder_for_cached_reads, lambda path: os.path.relpath(path).encode() * (WORLD.random.random() < 0.7)
    )
    replace_attributes(SharedMemory, use_huge_pages=do_nothing)
    replace_in_all_modules(process.release_freed_memory, do_nothing)
    replace_in_all_modules(process.set_database_pages_locked, do_nothing)
    replace_in_all_modules(installed.install_import_version_guard, do_nothing)
    replace_in_all_modules(
        wall_clock.is_wall_clock_synchronized,
        lambda: WORLD.process.host.has_time_daemon and not WORLD.process.host.offset_s,
    )
    roots = work_folder.work_folder_roots
    replace_in_all_modules(roots, lambda uid: [Path.cwd() / WORLD.process.host.name / "run" / roots(uid)[0].name])
    replace_attributes(mount_records, own_record_folders=lambda: [Path.cwd() / WORLD.process.host.name / "mounts"])
    replace_attributes(volumes, volume_of_mount=lambda line, *_: volumes.Volume(*[line.split(" ")[2]] * 2))
    replace_attributes(cold_pages, count_major_faults=lambda: 0, is_in_page_cache=lambda *_: False)
    replace_attributes(lock_table, _SHARED_MEMORY_FOLDER="tmp")


def _lower_large_transaction_threshold() -> None:
    """Lower the size from which a metadata transaction counts as large, because a seed has too few clients to reach the
    default."""
    replace_attributes(applier, LARGE_TRANSACTION_BYTES_MIN=512)


def _follow_moved_database_maps() -> None:
    """Make readers follow a database's memory map when it moves.

    Simulated processes share the map, and it moves when a new writer opens the database.
    """
    begin = VerifiedTree.begin

    def begin_in_current_map(tree: VerifiedTree, **options: bool) -> object:
        if tree.env.info()["map_addr"] != tree.address:
            vars(tree).update(vars(VerifiedTree(tree.env, tree.checksums)))
        return begin(tree, **options)

    replace_attributes(VerifiedTree, begin=begin_in_current_map)


def _replace_process_forking() -> None:
    def in_fork(function: Callable[[], bytes], timeout_s: float | None) -> bytes:
        try:
            return call_in_process("fork", WORLD.process.host, function, timeout_s or math.inf)
        except (ChildProcessError, Unavailable) as error:
            raise Unavailable("NotChecked", str(error)) from error

    replace_in_all_modules(forks.preload_modules_for_fork, lambda: False)
    # An exec call is not simulated; the supervisor restarts the process instead, and a server repeats its command.
    replace_in_all_modules(kept_ports.keep_ports_open, do_nothing)
    replace_attributes(run_server, reexec_process=lambda: main(prog_name="trilith"))
    replace_attributes(isolation, _fork_and_read_response=in_fork)


def _make_globals_process_local() -> None:
    """Give each simulated process its own copy of the product's module variables that a real process would not
    share."""
    WORLD.make_process_local(idle, "_process", idle._IdleState)
    WORLD.make_process_local(restarts, "_STARTED", lambda: (wall_time(), time.monotonic()))
    WORLD.make_process_local(failover, "_failed_at", dict)
    WORLD.make_process_local(_config, "_CONFIG", partial(copy.copy, _config._CONFIG))
    for cached in (peer_check.peer_check_for_tls_folder, host_ceiling._open_limiter):
        replace_in_all_modules(cached, _cache_results_per_process(cached.__wrapped__))


def _cache_results_per_process(function: Callable[..., object]) -> Callable[..., object]:
    cached = cache(lambda _pid, *arguments: function(*arguments))
    return lambda *arguments: cached(os.getpid(), *arguments)


class _Datetime(datetime.datetime):
    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> Any:
        return datetime.datetime.fromtimestamp(wall_time(), tz)


def _make_keys_and_dates_deterministic() -> None:
    """Make key generation and dates deterministic, because OpenSSL has its own random source and `datetime` its own
    clock.

    The keys of TLS sessions stay random, because nothing depends on them.
    """
    replace_attributes(
        ec, generate_private_key=lambda curve: ec.derive_private_key(1 + WORLD.random.getrandbits(250), curve)
    )
    replace_attributes(ec.ECDSA, deterministic_signing=True)
    replace_attributes(
        x25519.X25519PrivateKey, generate=lambda: x25519.X25519PrivateKey.from_private_bytes(os.urandom(32))
    )
    for module in (destination, times, cluster_key, identity, public):
        replace_attributes(module, datetime=_Datetime)
    replace_attributes(
        processors, datetime=SimpleNamespace(datetime=_Datetime, timezone=datetime.timezone, UTC=datetime.UTC)
    )


def _cache_pure_functions() -> None:
    """Cache the pure library functions that take much of the time of each process start and of each check of its
    files."""
    compile_builder = Rule._compile_builder

    def build_url(rule: Rule, how: bool, *given: Any, **named: Any) -> Any:
        return compile_builder(rule, how)(*given, **named)

    replace_attributes(
        Rule, _compile_builder=lambda rule, how: lambda *given, **named: build_url(rule, how, *given, **named)
    )
    replace_attributes(hashlib, scrypt=cache(hashlib.scrypt))
    replace_attributes(msgspec.structs, fields=partial(_cached_struct_fields, cache(msgspec.structs.fields)))
    replace_attributes(Path, __truediv__=cache(Path.__truediv__))
    parse = cache(tomllib.loads)
    replace_attributes(tomllib, loads=lambda text: copy.deepcopy(parse(text)))


def _cached_struct_fields(of_class: Callable[[Any], object], struct: object) -> object:
    return of_class(type(struct) if isinstance(struct, msgspec.Struct) else struct)


def _has_address_based_hash(kind: Any) -> bool:
    return kind.__hash__ is object.__hash__


def _make_hashes_deterministic() -> None:
    """Give the product's classes deterministic hashes.

    The default hash depends on the address of the object, or of a struct's class, which would then decide the order of
    sets.
    """
    numbers = itertools.count()

    def stored_serial_number(one: Any) -> int:
        return int(vars(one).get("_hash") or vars(one).setdefault("_hash", 1 + next(numbers)))

    for module in _product_modules():
        for kind in vars(module).values():
            if not isinstance(kind, type) or kind.__module__ != module.__name__:
                continue
            if _has_address_based_hash(kind):
                replace_attributes(kind, __hash__=stored_serial_number if kind.__dictoffset__ else deterministic_id)
            elif issubclass(kind, msgspec.Struct) and kind.__struct_config__.frozen:
                replace_attributes(kind, __hash__=lambda one: hash(msgspec.structs.astuple(one)))
