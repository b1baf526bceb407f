"""The lists of `tests/procfs.py` are complete while their entries come and go."""

import os
import subprocess

from tests.procfs import children_of, open_files


def test_an_entry_that_vanishes_hides_no_other(tmp_path, monkeypatch):
    listdir = os.listdir
    with (tmp_path / "kept").open("w") as file, subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        with monkeypatch.context() as patch:
            patch.setattr(os, "listdir", lambda folder: ["99999999", *listdir(folder)])
            files, children = open_files(os.getpid()), children_of(os.getpid())
        assert file.name in files
        assert child.pid in children
