"""The account of a violation names the impossible response, what came before it, and the faults of that time."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec

from chaos.combined import violation_report
from chaos.combined.site import InjectedFault
from chaos.combined.violation_report import describe_nonlinearizable_keys, find_first_impossible_operation
from chaos.load.history import ABSENT, History, Operation
from chaos.load.run_log import new_run_result


def history() -> list[Operation]:
    """Value 2 is lost: the first read of it is fine, the next one returns value 1 again."""
    return [
        Operation("put", "k", 1, 100, 101),
        Operation("put", "k", 2, 102, 103),
        Operation("put", "k", 3, 103, None),
        Operation("get", "k", 2, 104, 105),
        Operation("get", "k", 1, 106, 107, client=7),
        Operation("get", "k", 1, 108, 109),
    ]


def test_the_first_impossible_response_is_found() -> None:
    assert find_first_impossible_operation(history()).client == 7
    appeared = [Operation("get", "k", ABSENT, 0, 1), Operation("get", "k", 1, 1, 2), Operation("put", "k", 1, 3, 4)]
    assert find_first_impossible_operation(appeared) is appeared[1]


def test_an_account_has_operations_and_faults_up_to_the_violation() -> None:
    faults = [
        InjectedFault("kill", "meta-1", 80, 81),
        InjectedFault("pause", "api-1", 103.5, 104.5),
        InjectedFault("wipe", "chunk-1", 106.5),
        InjectedFault("rot", "chunk-2", 108, 109),
    ]
    lines = describe_nonlinearizable_keys({"good": history()[:4], "k": history()}, faults, 100.0)
    assert [line for line in lines if line.startswith(("good", "k"))] == [
        "k: the last of these responses is impossible after the earlier operations"
    ]
    assert "     6.000 to    7.000 client 7: get returned 1" in lines
    assert "     3.000 to unknown  client 0: put 3" in lines
    assert not any("8.000" in line for line in lines)
    assert [line.split()[-2:] for line in lines[lines.index("  faults around that time:") + 1 :]] == [
        ["pause", "api-1"],
        ["wipe", "chunk-1"],
    ]


def test_the_kept_files_have_the_command_the_violations_and_all_operations(tmp_path: Path) -> None:
    run = new_run_result("run", "kill,rot", seed=5, clients=1)
    run.violations, run.lost = ["k: violated"], 1
    load = SimpleNamespace(history=History({"k": history()}, ["GET k: wrong bytes from offset 3 on"]))
    site: Any = SimpleNamespace(
        harness=SimpleNamespace(load=load, run=run),
        faults=[InjectedFault("kill", "meta-1", 105, 106)],
        roles=SimpleNamespace(folder=tmp_path / "c"),
    )
    violation_report.write_violation_report(tmp_path, site, 100.0)
    text = (tmp_path / violation_report.ACCOUNT_FILE).read_text()
    for part in (
        "trilith chaos inject run --seed 5 --faults kill,rot",
        "* GET k: wrong bytes",
        "client 7: get returned 1",
    ):
        assert part in text
    record = msgspec.json.decode((tmp_path / violation_report.HISTORY_FILE).read_bytes())
    assert (len(record["operations"]["k"]), record["faults"][0]["what"]) == (6, "meta-1")
