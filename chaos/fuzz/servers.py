"""Starts the server processes of a fuzz run, and monitors their exits, logs and memory."""

import json

from chaos.harness.processes import Roles, private_bytes


class RoleServers:
    """Runs and monitors some nodes of a cluster, each as a process. A process that exits is reported and restarted."""

    def __init__(self, roles: Roles, names: list[str]) -> None:
        self._roles = roles
        self._names = names
        self._read = dict.fromkeys(names, 0)

    def start(self) -> None:
        """Start the processes, and wait until they are ready."""
        for name in self._names:
            self._roles.start(name, wait=False)
        for name in self._names:
            self._roles.wait_ready(name)

    def faults(self) -> list[str]:
        """Return the process exits, critical log entries and tracebacks since the last call, and restart exited
        processes."""
        found = []
        for name in self._names:
            found += self._logged(name)
            code = self._roles.processes[name].poll()
            if code is not None:
                found.append(f"{name} exited with code {code}: {self._roles.log_file(name).read_text()[-2000:]}")
                self._roles.start(name)
                self._read[name] = 0
        return found

    def memory(self) -> dict[str, int]:
        """Return the private memory in bytes of each process, which excludes the mapped database (statm in proc(5))."""
        return {name: private_bytes(self._roles.processes[name].pid) for name in self._names}

    def _logged(self, name: str) -> list[str]:
        with self._roles.log_file(name).open("rb") as log:
            log.seek(self._read[name])
            new = log.read()
        new = new[: new.rfind(b"\n") + 1]
        self._read[name] += len(new)
        return [f"{name}: {line}" for line in new.decode(errors="replace").splitlines() if _is_fault(line)]


def _is_fault(line: str) -> bool:
    if not line.startswith("{"):
        return bool(line)  # output that is not JSON is a traceback or a message from a library
    if '"critical"' not in line and '"exception"' not in line:
        return False
    entry = json.loads(line)
    return entry.get("level") == "critical" or "exception" in entry
