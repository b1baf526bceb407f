"""A running process imports no module of a version that was installed later. `tests/deploy` has this with pip."""

import importlib
import os
import sys

import pytest

from cluster.installed import (
    VersionReplaced,
    install_import_version_guard,
    is_version_replaced,
    record_package_install_times,
)


@pytest.mark.parametrize("install", [os.unlink, lambda file: os.utime(file, (1, 1))])
def test_a_late_import_from_a_replaced_package_restarts_the_process(tmp_path, monkeypatch, install):
    def restart():
        raise VersionReplaced

    (package := tmp_path / tmp_path.name).mkdir()
    for name in ("__init__", "early", "late"):
        (package / f"{name}.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path])
    install_import_version_guard(restart)
    importlib.import_module(f"{package.name}.early")
    install(package / "__init__.py")
    importlib.import_module(f"{package.name}.early")
    with pytest.raises(VersionReplaced):
        importlib.import_module(f"{package.name}.late")


def test_a_fork_keeps_what_its_parent_knows_of_the_packages(tmp_path, monkeypatch):
    (module := tmp_path / f"{tmp_path.name}.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path])
    install_import_version_guard(sys.exit)
    importlib.import_module(module.stem)
    record_package_install_times()
    os.utime(module, (1, 1))
    install_import_version_guard(sys.exit)
    assert is_version_replaced()
