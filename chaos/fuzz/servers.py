"""Starts the server processes of a fuzz run, and monitors their exits, logs and memory."""

import json

from chaos.harness.processes import ClusterProcesses, private_memory_bytes


class MonitoredServers:
    """Runs and monitors some nodes of a cluster, each as a process. A process that exits is reported and restarted."""

    def __init__(self, roles: ClusterProcesses, names: list[str]) -> None:
        self._roles = roles
        self._names = names
        self._log_offsets = dict.fromkeys(names, 0)

    def start(self) -> None:
        """Start the processes, and wait until they are ready."""
        for name in self._names:
            self._roles.start(name, wait=False)
        for name in self._names:
            self._roles.wait_ready(name)

    def collect_failures(self) -> list[str]:
        """Return the process exits, critical log entries and tracebacks since the last call, and restart exited
        processes."""
        found = []
        for name in self._names:
            found += self._read_new_log_failures(name)
            code = self._roles.processes[name].poll()
            if code is not None:
                found.append(f"{name} exited with code {code}: {self._roles.log_file(name).read_text()[-2000:]}")
                self._roles.start(name)
                self._log_offsets[name] = 0
        return found

    def memory_by_process(self) -> dict[str, int]:
        """Return the private memory in bytes of each process, which excludes the mapped database (statm in proc(5))."""
        return {name: private_memory_bytes(self._roles.processes[name].pid) for name in self._names}

    def _read_new_log_failures(self, name: str) -> list[str]:
        with self._roles.log_file(name).open("rb") as log:
            log.seek(self._log_offsets[name])
            new = log.read()
        new = new[: new.rfind(b"\n") + 1]
        self._log_offsets[name] += len(new)
        return [f"{name}: {line}" for line in new.decode(errors="replace").splitlines() if _is_failure_line(line)]


def _is_failure_line(line: str) -> bool:
    if not line.startswith("{"):
        return bool(line)  # output that is not JSON is a traceback or a message from a library
    if '"critical"' not in line and '"exception"' not in line:
        return False
    entry = json.loads(line)
    return entry.get("level") == "critical" or "exception" in entry
