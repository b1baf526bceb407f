"""Foundation: configuration, errors, limits, identity, disk access.

Each process of a cluster pays in memory for every module that it imports. So modules that only a few processes use are
imported on first use.
"""

import importlib
import sys
from collections.abc import Mapping
from types import ModuleType
from typing import Any


class _Later(ModuleType):
    """A placeholder for a module. The module is imported when one of its names is first used."""

    def __getattr__(self, name: str) -> Any:
        if sys.modules.get(self.__name__) is self:  # `import_with` has not ended
            del sys.modules[self.__name__]
        value = vars(self)[name] = getattr(importlib.import_module(self.__name__), name)
        return value


class UnusedModule(ModuleType):
    """Stands in for a module from which a library imports names for features that this program never uses. Each name is
    an empty class, so a use fails with TypeError or AttributeError."""

    def __getattr__(self, name: str) -> type:
        if name.startswith("__"):
            raise AttributeError(name)
        return type(name, (), {"__module__": self.__name__})


def import_lazily(name: str) -> ModuleType:
    """A module that is imported when it is first used."""
    return _Later(name)


def import_with(others: Mapping[str, ModuleType | None], name: str) -> None:
    """Import the module `name`, and substitute `others` for the modules of those names that it imports. The substitute
    None makes a module appear as not installed. Modules that are already imported are not substituted."""
    replaced = {other: module for other, module in others.items() if other not in sys.modules}
    sys.modules.update(replaced)  # type: ignore[arg-type] # None makes an import fail
    try:
        importlib.import_module(name)
    finally:
        for other, module in replaced.items():
            if sys.modules.get(other) is module:
                sys.modules.pop(other, None)


sys.modules.setdefault("idna", import_lazily("idna"))  # trio imports it, and needs it only for unusual host names
