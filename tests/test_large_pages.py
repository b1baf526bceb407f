"""The metadata and the chunk store work with memory pages of 16 KiB, as on a Raspberry Pi 5.

A preloaded library reports that size to Python and to LMDB, which creates its databases with it. The kernel's pages do
not change.

A test that damages a page of a database must therefore use `mmap.PAGESIZE`.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.folders import short_folder

pytestmark = pytest.mark.exhaustive

ROOT = Path(__file__).parents[1]
LIBRARY = """
#include <unistd.h>
long __sysconf(int name);
long sysconf(int name) { return name == _SC_PAGESIZE ? 16384 : __sysconf(name); }
int getpagesize(void) { return 16384; }
"""
PRINT_SIZES = "import lmdb, mmap, sys; print(mmap.PAGESIZE, lmdb.open(sys.argv[1]).stat()['psize'])"


@pytest.mark.parametrize("tests", ["tests/metaraft", "tests/chunkd/store"])
def test_the_tests_of_the_gate_pass(tmp_path, tests):
    library = tmp_path / "pages.so"
    subprocess.run(["gcc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=LIBRARY, text=True, check=True)
    options = {"cwd": ROOT, "env": os.environ | {"LD_PRELOAD": str(library)}, "text": True}
    assert subprocess.check_output([sys.executable, "-c", PRINT_SIZES, tmp_path], **options) == "16384 16384\n"
    line = [sys.executable, "-m", "pytest", "--part=quick", "--part=slow", "--tb=short", "--show-capture=no"]
    with short_folder() as folder:  # the paths of sockets have a limit
        line += ["-p", "no:cacheprovider", f"--basetemp={folder}/t", tests]
        done = subprocess.run(line, check=False, stdout=subprocess.PIPE, **options)
    sys.stdout.write(done.stdout)
    assert done.returncode == 0, re.findall(r"(?m)^(?:FAILED|ERROR) .*", done.stdout)
