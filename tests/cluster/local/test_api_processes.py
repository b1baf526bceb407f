"""The API processes of a host."""

from cluster import machine
from cluster.identity import load_identity
from cluster.limits import GIB
from cluster.local import create
from cluster.local.api_processes import (
    adjust_api_process_count,
    default_api_process_count,
    record_automatic_api_count,
    set_api_process_count,
)


def test_the_default_fits_the_memory_of_a_container(tmp_path, monkeypatch):
    (tmp_path / "memory.max").write_text(f"{3 * GIB}\n")
    monkeypatch.setattr(machine, "_cgroup_folders", lambda _controller: [tmp_path])
    monkeypatch.setattr(machine, "available_cores", lambda: 32)
    assert default_api_process_count() == 1


def test_the_number_follows_the_machine_at_each_start_until_it_is_given(tmp_path, monkeypatch):
    monkeypatch.setattr(create, "_prepare_node_folders", lambda *_, **__: None)
    monkeypatch.setattr(machine, "memory_bytes", lambda: 64 * GIB)
    record_automatic_api_count(config := create.initialize_cluster(tmp_path, create.ClusterOptions()), 1)
    for cores, given, expected in ((8, None, 4), (0.5, None, 1), (4, None, 2), (4, 2, 2), (8, None, 2)):
        monkeypatch.setattr(machine, "available_cores", lambda cores=cores: cores)
        config = adjust_api_process_count(config, given)
        assert len(config.api) == expected


def test_processes_are_added_with_keys_and_removed_from_the_end(tmp_path, monkeypatch):
    monkeypatch.setattr(create, "_prepare_node_folders", lambda *_, **__: None)
    config = set_api_process_count(
        create.initialize_cluster(tmp_path, create.ClusterOptions(transport="tcp", apis=2, port=9500)), 4
    )
    assert [api.name for api in config.api] == ["api-1", "api-2", "api-1-2", "api-1-3"]
    assert {api.object_listen for api in config.api} == {"127.0.0.1:9500"}
    assert load_identity(config, "api-1-3").server_context is not None
    assert [api.name for api in set_api_process_count(config, 1).api] == ["api-1"]
