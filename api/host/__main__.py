"""Entry point of `python -m api.host SPEC`, which runs the supervisor of a host in the background.

Another process, such as `trilith up --detach`, starts this module.
When another release is installed, the process replaces itself with `trilith up`, which every release has.
"""

import os
import sys

from cluster.imports import import_server_core
from cluster.linux import report_blocked_syscalls_as_enosys
lazy from api.client.terminal import exit_on_error
lazy from api.host.run import run_host
lazy from api.host.spec import APPLY_VARIABLE, HostSpec


def portable_up_command(spec: HostSpec) -> list[str]:
    """Return the `trilith up` command line that starts this existing host again.

    The supervisor executes this command line after another release has been installed, because that release may encode
    a `HostSpec` differently.
    """
    values = {
        "s3-listen": spec.listen,
        "port": spec.port,
        "admin-listen": spec.admin_listen,
        "admin-port": spec.admin_port,
        "apis": spec.apis,
        "apply": spec.apply_file,
    }
    options = [f"--{name}={value}" for name, value in values.items() if value is not None]
    options += [f"--member-dir={folder}" for folder in spec.member_dir] + ["--insecure-listen"] * spec.insecure_listen
    return [sys.executable, "-P", "-m", "api.cli.main", "up", *options, "--", str(spec.folder)]


if __name__ == "__main__":
    import_server_core()
    report_blocked_syscalls_as_enosys()
    with exit_on_error():
        given = HostSpec.decode(sys.argv[1])
        sys.orig_argv = portable_up_command(given)
        # Only the `HostSpec`, not the environment, may select the `trilith apply` file, also after the process
        # re-executes itself.
        os.environ.pop(APPLY_VARIABLE, None)
        run_host(given)
