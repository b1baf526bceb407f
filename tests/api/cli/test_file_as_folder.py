"""A file where a command expects the folder of a cluster."""

import pytest

from api.host.folders.folder_set import require_write_permission
from cluster.errors import Refused
from cluster.local.endpoints import read_endpoints


@pytest.mark.parametrize("use_folder", [require_write_permission, read_endpoints])
def test_the_error_says_that_the_path_is_not_a_directory(tmp_path, use_folder):
    (file := tmp_path / "hello.txt").touch()
    with pytest.raises(Refused, match=r"hello\.txt is not a directory; give the"):
        use_folder(file)
