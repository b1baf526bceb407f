"""The processes under test: their ends, logs and memory."""

import json

from chaos.harness.processes import Roles, private_bytes


class RoleServers:
    """Some roles of a cluster, each a process. One that has ended is reported and started again."""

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
        """What no input may cause, since the last call."""
        found = []
        for name in self._names:
            found += self._logged(name)
            code = self._roles.processes[name].poll()
            if code is not None:
                found.append(f"{name} exited with {code}: {self._roles.log_file(name).read_text()[-2000:]}")
                self._roles.start(name)
                self._read[name] = 0
        return found

    def memory(self) -> dict[str, int]:
        """Private bytes of each process: without the mapped database (proc(5), statm)."""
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
        return bool(line)  # a traceback, or the message of a library
    if '"critical"' not in line and '"exception"' not in line:
        return False
    entry = json.loads(line)
    return entry.get("level") == "critical" or "exception" in entry
