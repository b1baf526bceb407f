"""Applies FILE to the starting cluster in FOLDER, whose operator port is at URL. `api.host.run` runs this module."""

import sys
from pathlib import Path

from api.client.endpoint import local
from api.client.terminal import reporting_errors
from api.operator.declarations.file.applying import apply_file
from cluster.config import FILE_NAME, load
from cluster.local.hosts import local_nodes_only


def main(file: str, folder: str, url: str) -> None:
    with reporting_errors():
        apply_file(file, lambda: local(local_nodes_only(load(Path(folder, FILE_NAME))), url))


if __name__ == "__main__":
    main(*sys.argv[1:])
