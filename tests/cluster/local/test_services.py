"""Commands find the installed units, and know their sandboxes."""

from pathlib import Path

import pytest

from api.client.known_clusters import remembered_and_service_clusters
from cluster.errors import Refused
from cluster.local import services
from cluster.local.systemd import cluster_systemd_unit


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(services, "UNIT_FOLDERS", (tmp_path,))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    (folder := tmp_path / "it's 50% $HOME").mkdir()
    (tmp_path / "store.service").write_text(
        cluster_systemd_unit("/bin/trilith", str(folder), "trilith", [Path("/home/a disk")])
    )
    (tmp_path / "store.service.d").mkdir()
    return folder


def test_a_service_counts_once_it_has_a_cluster(cluster):
    assert remembered_and_service_clusters() == []
    (cluster / "cluster.toml").touch()
    assert remembered_and_service_clusters() == [cluster]


@pytest.mark.parametrize(
    ("drop_in", "allowed", "refused"),
    [
        ("", "/srv/a", "/etc/a"),
        ("", "/home/a disk/b", "/home/a"),
        ("ReadWritePaths=-/home/a", "/home/a", "/home/ab"),
        ("ProtectHome=no", "/home/a", "/usr/local/a"),
        ("ProtectSystem=strict\nReadWritePaths=/mnt", "/mnt/a", "/srv/a"),
    ],
)
def test_a_folder_that_the_service_cannot_write_is_refused(cluster, drop_in, allowed, refused):
    cluster.with_name("store.service.d").joinpath("override.conf").write_text(f"[Service]\n{drop_in}\n")
    services.refuse_folder_outside_sandbox(cluster, Path(allowed))
    services.refuse_folder_outside_sandbox(cluster.parent, Path(refused))
    with pytest.raises(Refused, match="systemctl edit store"):
        services.refuse_folder_outside_sandbox(cluster, Path(refused))
