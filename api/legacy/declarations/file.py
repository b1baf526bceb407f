"""`python -m api.declarations.file` runs `api.operator.declarations.file`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("api.operator.declarations.file", run_name="__main__", alter_sys=True)
