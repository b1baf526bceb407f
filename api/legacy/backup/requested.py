"""`python -m api.backup.requested` runs `api.host.backup.requested`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("api.host.backup.requested", run_name="__main__", alter_sys=True)
