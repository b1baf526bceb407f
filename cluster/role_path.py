"""Lets `python -P -m ROLE` find Trilith's packages, which are installed in the private folder `trilith/lib`.

The wheel installs this file as `_trilith_role_path`, and `trilith.start` (PEP 829) names it. Every program in the
environment therefore imports it at its start, so it may import only modules that Python has loaded by then.

The marker PYTEST_DONT_REWRITE keeps pytest from warning that a module of a plugin's package is already imported.
"""

import os
import sys
from importlib.util import find_spec

_ROLES = ("api", "api.steward", "chunkd", "metaraft")


def add_packages_if_role() -> None:
    """Add Trilith's packages to the import path if this process is `python -P -m ROLE`.

    The child processes of a role, such as the verification of a mirror, inherit the path.

    An unrelated program may have the same name as a role. So the command line must contain a role's options, or no
    other module with that name may exist. Without -P the latter cannot be checked, because the current directory is not
    on the path yet.
    """
    # At this point, sys.argv is "-m" followed by the module's arguments.
    if sys.argv[:1] != ["-m"] or (module := sys.orig_argv[-len(sys.argv)]) not in _ROLES:
        return
    options = {word.partition("=")[0] for word in sys.argv}
    if {"--config", "--node"} <= options or (sys.flags.safe_path and find_spec(module.partition(".")[0]) is None):
        site_packages = os.path.dirname(__file__)
        packages = os.path.join(site_packages, "trilith", "lib")
        if os.path.isdir(packages):  # an editable installation has the checkout on the path instead
            # After PYTHONPATH, which may point to another copy of the packages.
            sys.path.insert(sys.path.index(site_packages), packages)
            os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), packages)))
