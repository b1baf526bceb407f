"""The foundation of all processes: configuration, errors, limits, identity and disk access.

Every imported module costs memory in each process of a cluster. Modules that only a few processes use are therefore
imported on first use.
"""

import importlib
import sys
from collections.abc import Mapping
from types import ModuleType
from typing import Any


class _LazyModule(ModuleType):
    """A placeholder for a module. The module is imported when one of its names is first used."""

    def __getattr__(self, name: str) -> Any:
        if sys.modules.get(self.__name__) is self:  # the placeholder is still installed by `import_with_substitutes`
            del sys.modules[self.__name__]
        value = vars(self)[name] = getattr(importlib.import_module(self.__name__), name)
        return value


class UnusedModule(ModuleType):
    """A stub for a module that a library imports only for features that Trilith never uses.

    Every attribute is an empty class, so using one fails with TypeError or AttributeError.
    """

    def __getattr__(self, name: str) -> type:
        if name.startswith("__"):
            raise AttributeError(name)
        return type(name, (), {"__module__": self.__name__})


def import_lazily(name: str) -> ModuleType:
    """Return a placeholder that imports the module `name` on first use."""
    return _LazyModule(name)


def import_with_substitutes(substitutes: Mapping[str, ModuleType | None], name: str) -> None:
    """Import the module `name`, replacing some of its dependencies with the substitutes in `substitutes`.

    `substitutes` maps module names to substitutes. A substitute of None makes the module appear not to be installed.
    Modules that are already imported are not replaced.
    """
    replaced = {other: module for other, module in substitutes.items() if other not in sys.modules}
    sys.modules.update(replaced)  # type: ignore[arg-type] # None makes an import fail
    try:
        importlib.import_module(name)
    finally:
        for other, module in replaced.items():
            if sys.modules.get(other) is module:
                sys.modules.pop(other, None)


sys.modules.setdefault("idna", import_lazily("idna"))  # trio imports idna but needs it only for unusual host names
