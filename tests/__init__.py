"""The tests, in the same structure as the source. `docs/internals/tests.md` says how to run and write them.

These helpers exist:

* A cluster inside the test process: `running_cluster` in `tests/api/whole_cluster.py`; `members=3` for real Raft
  members.
* An edge in front of that cluster: `running_edge` in `tests/api/edge/running_edge.py`.
* A command inside the test process: `invoke` or `as_root` in `tests/api/cli/served.py`.
* Raft members inside the test process: `running_members` in `tests/metaraft/cluster.py`.
* A command as a separate process: `trilith` in `tests/driver/commands.py`.
* Individual nodes without a supervisor: `ClusterProcesses` in `chaos/harness/processes.py`, real or simulated.
* A container or a Compose project: the fixtures `engine` and `image` in `tests/deploy/conftest.py`.
* A MinIO with every kind of data and setting, and a comparison of two stores: `tests/migration/filling.py`,
  `tests/migration/facts.py`.
* An export to a real MinIO, SeaweedFS, Garage or Trilith, and an independent check of its result:
  `tests/migration/exporting.py`, `tests/migration/export_oracle.py`.
* To wait for a condition: `until` or `block_until` in `tests/polling.py`.
* Background requests: `load_in_threads` or `load_in_tasks` in `tests/load.py`.
* An HTTP response: `HttpResponse` in `tests/http_response.py`.
* A request body: `random_bytes` in `tests/seeded.py`, which returns the same bytes in each run.
* To find, corrupt or delete a replica, in a file or a pack: `Replica` and `replicas_below` in `tests/replicas.py`.
* The code of an earlier release: `copy_program` in `tests/stored/releases.py`.
* A free port: `free_loopback_ports` in `cluster/ports.py`.
* A fixed port, such as 9010: that port on `check_this_host_address` from `tests/ports.py`.
* A large matrix of cases: `@pytest.mark.sample(every=4)` from `tests/samples.py`; the other cases go to `exhaustive`.
* A sweep that takes minutes: `@pytest.mark.sample(every=10, rest="soak")`; the other cases run only in soak runs.
* A seed: `int(os.environ[SIM_SEED])` with `SIM_SEED` from `tests/parts.py`, and the marker `seeded`.
* A benchmark: the marker `bench`.
* A limit on CPU time: `cpu_limit` in `tests/cpu_time.py`.

Most quick tests run their servers inside the test process, with the real state machine in memory and without Raft.
Threads and uncollected objects of earlier tests remain in that process. Each test process has its own ports, loopback
addresses, namespaces and folders, so two runs can share a machine.
"""
