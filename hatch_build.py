"""Compiles the native module for MD5 (`api.core.data.md5_lanes`) when Trilith is installed or a wheel is built.

The variable TRILITH_NATIVE_MODULE chooses what the build does:

* `optional` (the default): without a C compiler or Python's headers, it prints a warning and omits the module.
* `required`: it fails in that case. The images, the Debian package and the Linux wheels of a release are built so.
* `omitted`: it compiles nothing, and the wheel installs on every system.
"""

import os
import shlex
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

SOURCE = Path("api/core/data/_md5_lanes.c")
MODULE = SOURCE.with_suffix(".abi3.so")


class NativeModuleHook(BuildHookInterface):  # type: ignore[type-arg]
    """Adds the module to a wheel. An editable installation gets it next to its source."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix=".build-", dir=self.root if version == "editable" else None)
        compiled = Path(self._folder.name, MODULE.name)
        mode = os.environ.get("TRILITH_NATIVE_MODULE") or "optional"
        if mode not in ("optional", "required", "omitted"):
            self.app.abort(f"TRILITH_NATIVE_MODULE is {mode!r}, but must be optional, required or omitted")
        if mode == "omitted" or (mode == "optional" and sys.platform != "linux"):  # other systems run only the command
            return
        if reason := _compile(Path(self.root, SOURCE), compiled):
            if mode == "required":
                self.app.abort(f"this build needs the native module, but {SOURCE} did not compile: {reason}")
            self.app.display_warning(
                f"Trilith will compute MD5 with hashlib, because {SOURCE} did not compile: {reason}"
            )
        elif version == "editable":
            compiled.replace(Path(self.root, MODULE))  # running processes keep the file that they have mapped
        else:
            build_data["force_include"][str(compiled)] = f"trilith/lib/{MODULE}"
            build_data["pure_python"] = False
            build_data["tag"] = f"cp313-abi3-{sysconfig.get_platform().replace('-', '_')}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._folder.cleanup()


def _compile(source: Path, output: Path) -> str:
    """Compile the module with `$CC`. Return the reason for a failure, or an empty string."""
    compiler = shlex.split(os.environ.get("CC", "cc"))
    command = [*compiler, "-O2", "-shared", "-fPIC", f"-I{sysconfig.get_path('include')}", f"-o{output}", str(source)]
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 - the user's compiler
    except OSError as error:
        return str(error)
    return (result.stderr.strip() or f"exit code {result.returncode}") if result.returncode else ""
