"""The child process of a takeover stops whenever its parent asks."""

import subprocess
import sys

from tests.polling import TIMEOUT_S

STOP_AT_ONCE = """
import signal, sys, time
from api.migration.minio.takeover.child import run_in_child_process

def idle():
    while True:
        time.sleep(0.01)

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
for _ in range(20):
    with run_in_child_process(idle):
        pass
"""


def test_a_child_stops_even_if_the_signal_arrives_right_after_the_fork():
    assert subprocess.run([sys.executable, "-c", STOP_AT_ONCE], timeout=TIMEOUT_S, check=False).returncode == 0
