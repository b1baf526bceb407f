"""`python -m api.admin.local` runs `api.host.admin`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("api.host.admin", run_name="__main__", alter_sys=True)
