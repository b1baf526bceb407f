"""`python -m api.admin.local.counters` runs `api.host.admin.counters`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("api.host.admin.counters", run_name="__main__", alter_sys=True)
