"""Folders of clusters that do not run. Each shape is created once, because that starts a process for each node."""

import shutil
from pathlib import Path

import pytest

from cluster.config import FILE_NAME, Config, load
from cluster.local.create import ClusterOptions, initialize_cluster

_templates: dict[str, Path] = {}


def copy_of(shape: ClusterOptions, folder: Path, factory: pytest.TempPathFactory) -> Config:
    """A cluster of this shape in `folder`."""
    if repr(shape) not in _templates:
        template = factory.mktemp("template") / ("long" * 25)  # its sockets are elsewhere, so a copy fits any path
        initialize_cluster(template, shape)
        _templates[repr(shape)] = template
    shutil.copytree(_templates[repr(shape)], folder, dirs_exist_ok=True)
    return load(folder / FILE_NAME)
