"""Applies FILE to the starting cluster in FOLDER, whose operator port is at URL. `api.host.run` runs this module."""

import sys
from pathlib import Path

from api.client.endpoint import local_root_connection_settings
from api.client.terminal import exit_on_error
from api.operator.declarations.file.applying import apply_declaration_file
from cluster.config import FILE_NAME, load
from cluster.local.hosts import local_nodes_only


def main(file: str, folder: str, url: str) -> None:
    with exit_on_error():
        apply_declaration_file(
            file, lambda: local_root_connection_settings(local_nodes_only(load(Path(folder, FILE_NAME))), url)
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
