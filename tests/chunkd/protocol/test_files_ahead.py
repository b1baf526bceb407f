"""Each file that is passed ahead is closed, or handed to a reader."""

import os

import pytest

from chunkd.protocol.files_ahead import FilesAhead
from chunkd.protocol.messages import GetResponse

REPLICA = (b"disk", b"chunk")


@pytest.mark.parametrize("meanwhile", ["nothing", "passed", "closed"])
def test_no_file_stays_open_whatever_has_happened_since_it_was_requested(meanwhile):
    """The fragments of a stripe are read at the same time, and two of them may be on one disk."""
    ahead, (reading, writing) = FilesAhead(), os.pipe2(os.O_NONBLOCK)
    ahead.expect([REPLICA])
    assert ahead.wanted(b"disk") == (b"chunk",)
    if meanwhile == "passed":
        ahead.keep(REPLICA, GetResponse(1, b""), os.dup(writing))
    if meanwhile == "closed":
        ahead.close()
    ahead.keep(REPLICA, GetResponse(1, b""), writing)
    if meanwhile != "closed":
        ahead.close()
    with open(reading, "rb", buffering=0) as pipe:
        assert pipe.read(1) == b"", "a pipe ends when all its writing ends are closed"
