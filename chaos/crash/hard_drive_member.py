"""Runs a member that writes as it does on a hard drive, with rare checkpoints. It takes the options of `metaraft`."""

import sys
from unittest import mock

from metaraft.__main__ import main

if __name__ == "__main__":
    with (
        mock.patch("metaraft.server.member.is_on_spinning_drive", return_value=True),
        mock.patch("cluster.waits.FAST_SYNC_S_MAX", 0),
    ):
        sys.exit(main())
