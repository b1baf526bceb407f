"""Root acts as the owner of a cluster, and other users are refused. `tests/deploy` has this with real commands."""

import io
import os
import sys
from contextlib import nullcontext

import pytest

from cluster.errors import Refused
from cluster.local import sudo
from cluster.local.owner import act_as_cluster_owner, cluster_owner_stat, refuse_root_owned_files
from tests.folders import DISK, short_folder

pytestmark = [
    pytest.mark.skipif(os.getuid() != 0, reason="only root can be several users"),
    pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning"),
]

OWNER, OTHER = 12345, 12346


@pytest.fixture
def cluster(monkeypatch):
    """The owner's folder, in a folder of root."""
    with short_folder(DISK) as top:
        top.chmod(0o755)
        (top / "c/run").mkdir(0o700, parents=True)
        for name in ("run/supervisor.lock", "cluster.toml"):
            (top / "c" / name).touch(0o600)
        for one in top.rglob("*"):
            os.chown(one, OWNER, OWNER)
        monkeypatch.setattr(sudo, "_INSTALLATION_FILES", ())  # the checkout may be in root's home
        monkeypatch.setattr("tempfile.tempdir", str(top / "c"))
        yield top / "c"


def in_fork(check):
    """Run a function at once, in a process that may change its user."""
    if (pid := os.fork()) == 0:
        try:
            check()
            os._exit(0)
        finally:
            os.write(2, f"{sys.exception()!r} in line {sys.exception().__traceback__.tb_next.tb_lineno}".encode())
            os._exit(1)
    assert os.waitpid(pid, 0)[1] == 0


def test_the_files_of_the_cluster_decide_and_not_the_volume(cluster):
    os.chown(cluster, OTHER, 0)
    assert cluster_owner_stat(cluster).st_uid == OWNER
    (cluster / "run").rename(cluster / "former")
    (cluster / "run").mkdir()  # as a `lost+found` under another name
    assert cluster_owner_stat(cluster).st_uid == OTHER


def test_root_keeps_its_permissions_only_for_the_paths_that_it_names(cluster):
    (private := cluster.with_name("private")).mkdir(0o700)
    (private / "key").write_text("secret")
    (private / "live").symlink_to("key")

    @in_fork
    def _():
        act_as_cluster_owner(cluster)
        assert sudo.readable_input_path(private / "live").read_text() == "secret"
        sudo.write_file_as_root(io.BytesIO(b"saved"), private / "output")
        sudo.give_folder_to_owner(cluster.parent / "new/disk")
        with pytest.raises(Refused, match="chown"):
            sudo.give_folder_to_owner(private)
        with pytest.raises(Refused, match="mount its drive"):
            sudo.give_drive_to_owner(cluster.parent / "unnamed")
        (link := cluster / "link").symlink_to(private)
        for step in (sudo.readable_input_path, lambda file: sudo.write_file_as_root(io.BytesIO(), file)):
            with pytest.raises(OSError, match="refusing to follow"):
                step(link / "key")
        sudo.drop_root_permanently()
        with pytest.raises(PermissionError):
            os.seteuid(0)

    made = (private, private / "output", cluster.parent / "new", cluster.parent / "new/disk", cluster / "link")
    assert [one.lstat().st_uid for one in made] == [0, 0, 0, OWNER, OWNER]
    with pytest.raises(Refused, match="refusing to write as root through"):
        act_as_cluster_owner(cluster / "link/new")


@pytest.mark.parametrize(("mode", "starts"), [(0o700, False), (0o700, True), (0o777, False), (0o777, True)])
def test_another_user_may_only_start_a_cluster_whose_modes_admit_it(cluster, mode, starts):
    (cluster / "run").chmod(mode)

    @in_fork
    def _():
        os.setuid(OTHER)
        with nullcontext() if starts and mode == 0o777 else pytest.raises(Refused, match=f"user {OWNER}; .* sudo"):
            act_as_cluster_owner(cluster, starts=starts)


def test_files_of_root_are_named_with_the_remedy(cluster):
    os.chown(cluster / "cluster.toml", 0, 0)
    (cluster / "metrics.token").touch(0o600)

    @in_fork
    def _():
        act_as_cluster_owner(cluster)
        with pytest.raises(Refused, match=f"cluster.toml in .*, which root owns; .*chown -R {OWNER}"):
            refuse_root_owned_files(cluster)
