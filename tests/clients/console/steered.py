"""`python steered.py ADDRESS...`: runs the steps that `steering.py` sends, in a browser that reaches these addresses.

Each line of standard input has the name of a step and its arguments, and each line of the output has a result.
"""

import json
import os
import sys

import backup_steps
import cluster_steps
from browser import Visitor, chromium

STEPS = vars(backup_steps) | vars(cluster_steps)


def close(visitor: Visitor) -> None:
    """The tests stop servers, and reach other hosts without TLS. The browser reports both."""
    expected = "Failed to load resource", "The Cross-Origin-Opener-Policy header has been ignored"
    visitor.errors[:] = [one for one in visitor.errors if not one.startswith(expected)]
    visitor.close()


def main(*addresses: str) -> None:
    """Run the steps until standard input ends. The step `sign_in` begins a new session."""
    rules = " , ".join(["MAP * ~NOTFOUND", *(f"EXCLUDE {one}" for one in addresses)])
    with chromium(f"--host-resolver-rules={rules}", "--no-proxy-server") as browser:
        visitor = None
        for name, *arguments in map(json.loads, sys.stdin):
            if name == "sign_in":
                if visitor:
                    close(visitor)
                visitor = Visitor(browser, arguments.pop(0))
            try:
                result = (STEPS.get(name) or getattr(Visitor, name))(visitor, *arguments)
            except BaseException:
                visitor.page.screenshot(path=os.environ.get("TRILITH_SCREENSHOT", "/dev/null"), type="png")
                print(visitor.page.locator("body").inner_text(), visitor.errors, file=sys.stderr)  # noqa: T201
                raise
            print(json.dumps(result, default=str), flush=True)  # noqa: T201 - the result
        close(visitor)


if __name__ == "__main__":
    main(*sys.argv[1:])
