"""Switches Python's global lazy import mode (PEP 810), in which each import runs when its name is first used.

* A command runs in that mode, because it uses a small part of what its modules import.
* A server does not. It imports at its start, so that its forks share the modules, no request waits for an import, and
  it can report a failure when it has no free file descriptor. It defers only the imports with the keyword `lazy`, and
  those inside the libraries that it loads with `import_libraries` and `import_server_core`.
* No code of Trilith sets the mode in a user's process.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from importlib import import_module

_LAZY_PACKAGES = sys.stdlib_module_names | {
    *("api", "chunkd", "cluster", "metaraft", "trilith"),
    *("click", "msgspec", "pysyncobj", "rich", "structlog", "trio"),
    *("flask", "hypercorn", "jinja2", "quart", "quart_trio", "werkzeug"),
}
"""The packages whose own imports become lazy. Other libraries import as usual, because not all code works in that mode:
`import requests` then no longer provides `requests.adapters`, for example."""

_UNUSED_BY_SERVERS = frozenset({"idna", "msgspec._json_schema", "trio._dtls", "trio._file_io", "trio._path"})
"""Parts of trio and msgspec for international host names, JSON schemas, DTLS and asynchronous files."""


def lazy_imports() -> AbstractContextManager[None]:
    """Make the imports of `_LAZY_PACKAGES` lazy in each module that is loaded in this context, in all threads.

    An import inside `try` stays eager. An import whose name is never used never runs, so code that needs the side
    effect of an import calls `import_module`.
    """
    return _lazy_mode(lambda importer, _: importer.partition(".")[0] in _LAZY_PACKAGES)


def import_libraries(*modules: str) -> None:
    """Import modules of libraries, but not the dependencies that they need only for other features.

    Name every module that the process uses. A module that is loaded later imports all of its dependencies.
    """
    with lazy_imports():
        for module in modules:
            import_module(module)


def import_server_core() -> None:
    """Import trio and msgspec. Every failure passes through them, so only the parts in `_UNUSED_BY_SERVERS` wait."""
    with _lazy_mode(lambda _, module: module in _UNUSED_BY_SERVERS):
        import_module("trio")
        import_module("msgspec")


@contextmanager
def _lazy_mode(is_lazy: Callable[[str, str], bool]) -> Iterator[None]:
    """Make each import lazy for which `is_lazy(importing module, imported module)` is true."""
    mode, other_filter = sys.get_lazy_imports(), sys.get_lazy_imports_filter()
    sys.set_lazy_imports_filter(lambda importer, module, _: is_lazy(importer or "", module))
    sys.set_lazy_imports("all")
    try:
        yield
    finally:
        sys.set_lazy_imports(mode)
        sys.set_lazy_imports_filter(other_filter)
