"""The limits of a process are found in each arrangement of cgroups."""

import os

import pytest

from cluster import machine
from cluster.limits import MIB

LOW, HIGH, NONE = 256 * MIB, 512 * MIB, 9223372036854771712
V2 = ["/ @ rw shared:9 - cgroup2 cgroup2 rw"]
V1 = ["/ @/m rw - cgroup cgroup rw,memory", "/ @/c rw - cgroup cgroup rw,cpu,cpuacct", "/ @/u rw - cgroup2 cgroup2 rw"]
HYBRID = "4:memory:/a/b\n2:cpu,cpuacct:/a/b\n0::/"

CASES = {
    "no cgroups": ("", [], {}, None, 8),
    "no limit": ("0::/a", V2, {"a/memory.max": "max", "a/cpu.max": "max 100000"}, None, 8),
    "a namespace": ("0::/", V2, {"memory.max": LOW, "cpu.max": "50000 100000"}, LOW, 0.5),
    "MemoryHigh": ("0::/a/b", V2, {"a/b/memory.max": HIGH, "a/b/memory.high": LOW}, LOW, 8),
    "a slice": ("0::/a/b:c", V2, {"a/b:c/memory.max": HIGH, "a/memory.max": LOW, "a/cpu.max": "3 2"}, LOW, 1.5),
    "a sibling": ("0::/a/b", V2, {"a/c/memory.max": LOW}, None, 8),
    "v1 without a limit": (
        HYBRID,
        V1,
        {"m/a/b/memory.limit_in_bytes": NONE, "c/a/cpu.cfs_quota_us": -1, "c/a/cpu.cfs_period_us": 2},
        None,
        8,
    ),
    "v1": (
        HYBRID,
        V1,
        {"m/a/b/memory.limit_in_bytes": LOW, "c/a/cpu.cfs_quota_us": 4, "c/a/cpu.cfs_period_us": 2},
        LOW,
        2,
    ),
    "v1 below a hidden parent": (
        HYBRID,
        ["/a/b @ ro - cgroup cgroup rw,memory"],
        {"memory.limit_in_bytes": NONE, "memory.stat": f"rss 5\nhierarchical_memory_limit {LOW}"},
        LOW,
        8,
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_the_lowest_limit_of_the_own_cgroup_and_its_ancestors_counts(tmp_path, monkeypatch, case):
    own, mounts, files, limit, cores = CASES[case]
    (tmp_path / "cgroup").write_text(own)
    lines = "".join(f"30 20 0:26 {mount}\n" for mount in mounts)
    (tmp_path / "mountinfo").write_text(lines.replace("@", rf"{tmp_path}/the\040groups"))
    for name, content in files.items():
        (file := tmp_path / "the groups" / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"{content}\n")
    monkeypatch.setattr(machine, "_PROCESS", tmp_path)
    monkeypatch.setattr(os, "process_cpu_count", lambda: 8)
    assert (machine.memory_limit(), machine.available_cores()) == (limit, cores)


@pytest.mark.parametrize(("available", "is_exhausted"), [(LOW // 2, False), (LOW // 20, True)])
def test_the_limit_of_an_lxc_container_is_found_in_meminfo(tmp_path, monkeypatch, available, is_exhausted):
    monkeypatch.setattr(machine, "_PROCESS", tmp_path / "self")
    (tmp_path / "meminfo").write_text(f"MemTotal: {LOW // 1024} kB\nMemAvailable: {available // 1024} kB\n")
    assert (machine.memory_limit(), machine.is_memory_nearly_exhausted()) == (LOW, is_exhausted)
    monkeypatch.setattr(machine, "_physical_memory_bytes", lambda: LOW)
    assert machine.memory_limit() is None
