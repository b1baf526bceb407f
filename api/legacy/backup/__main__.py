"""`python -m api.backup` runs `api.host.backup`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("api.host.backup", run_name="__main__", alter_sys=True)
