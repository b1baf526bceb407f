"""Applies FILE to the starting cluster in FOLDER, whose operator port is at URL. `at_start` runs it."""

import sys
from pathlib import Path

from api.cli.output import reporting_errors
from api.client.endpoint import local
from api.declarations.file.applying import apply_file
from cluster.config import FILE_NAME, load
from cluster.local.hosts import local_nodes_only

if __name__ == "__main__":
    _, file, folder, url = sys.argv
    with reporting_errors():
        apply_file(file, lambda: local(local_nodes_only(load(Path(folder, FILE_NAME))), url))
