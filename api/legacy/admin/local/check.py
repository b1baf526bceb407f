"""`python -m api.admin.local.check` runs `api.host.admin.check`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("api.host.admin.check", run_name="__main__", alter_sys=True)
