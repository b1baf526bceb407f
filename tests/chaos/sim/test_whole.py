"""The whole product under a seed. Each change of the product changes what a seed does, so no test relies on that."""

import json
import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.sim import line_coverage
from chaos.sim.simulate_whole import (
    CALENDAR_DAYS,
    CHOICES,
    FOUR_DRIVES,
    ONE_FOLDER,
    REST,
    THREE_HOSTS,
    TWO_SITES,
    SeedRequest,
    simulate,
)
from tests.parts import SIM_SEED
from tests.polling import block_until


@pytest.mark.slow
def test_the_simulated_machine_keeps_its_rules(tmp_path):
    command = [sys.executable, "-m", "tests.chaos.sim.machine_rules", tmp_path.resolve()]
    subprocess.run(command, cwd=Path(__file__).parents[3], check=True, timeout=300)


@pytest.mark.slow
def test_a_server_survives_power_cuts_and_a_seed_repeats_exactly():
    request = SeedRequest(1000, seconds=4, choices=(ONE_FOLDER, "power-cut"))
    (_, first), (_, again) = simulate([request, request])
    assert not first.broken, first.describe(request)
    assert first.counts["fault: power cut"]
    assert first.counts["acknowledged writes"]
    assert first.digest == again.digest


@pytest.mark.exhaustive
def test_three_hosts_survive_the_loss_of_all_power():
    request = SeedRequest(1001, seconds=3, choices=(THREE_HOSTS, "blackout"))
    ((_, result),) = simulate([request])
    assert not result.broken, result.describe(request)
    assert result.counts["fault: power cut of all hosts"]


@pytest.mark.parametrize(
    ("length", "seed"),
    [pytest.param("weeks", 0, marks=pytest.mark.long)]
    + [pytest.param(*case, marks=pytest.mark.soak) for case in (("weeks", 1), ("year", 2), ("year", 3))],
)
def test_a_server_that_is_off_each_night_needs_no_command(length, seed):
    ((request, result),) = simulate([SeedRequest(seed, choices=(length,))])
    assert not result.broken, result.describe(request)
    assert all(result.counts[f"ended on time: {kind}"] for kind in ("lock", "object", "upload", "content"))
    assert result.counts["fault: full drive"]


@pytest.mark.long
def test_a_host_is_rebuilt_although_its_steward_had_a_long_lease():
    request = SeedRequest(1001, seconds=1, choices=(REST,))
    ((_, result),) = simulate([request])
    assert not result.broken, result.describe(request)
    assert result.counts["fault: loss at rest"]


@pytest.mark.exhaustive
@pytest.mark.parametrize("change", ["growth", "removal", "wrong-removal", "other-drives"])
def test_the_status_is_checked_against_unequal_drives_that_change(change):
    request = SeedRequest(1004, choices=("unequal-drives", "kill", change))
    ((_, result),) = simulate([request])
    assert not result.broken, result.describe(request)
    assert result.counts["checked claims: ok, survives the loss of a drive"]


@pytest.mark.exhaustive
@pytest.mark.parametrize("promotion", ["forced-promotion", "planned-promotion"])
def test_a_standby_is_promoted_after_power_cuts_and_a_seed_repeats_exactly(promotion):
    request = SeedRequest(1005, choices=(ONE_FOLDER, "power-cut", "encrypted", promotion))
    (_, first), (_, again) = simulate([request, request])
    assert not first.broken, first.describe(request)
    assert first.counts["objects read after a promotion"]
    assert first.digest == again.digest


@pytest.mark.exhaustive
def test_two_sites_take_turns_as_the_primary_and_a_seed_repeats_exactly():
    request = SeedRequest(1006, choices=(ONE_FOLDER, "pause", "rotated-key", TWO_SITES))
    (_, first), (_, again) = simulate([request, request])
    assert not first.broken, first.describe(request)
    assert first.counts["objects read after a promotion or a disaster"]
    assert first.digest == again.digest


@pytest.mark.soak
@pytest.mark.seeded
@pytest.mark.parametrize("number", range(3, 24))
def test_a_fresh_seed_passes(number):
    ((request, result),) = simulate([SeedRequest(int(os.environ[SIM_SEED]) + number)])
    assert not result.broken, result.describe(request)


@pytest.mark.exhaustive
@pytest.mark.seeded
def test_fresh_seeds_of_all_layouts_pass_and_repeat_in_another_process():
    requests = [SeedRequest(int(os.environ[SIM_SEED]) + number) for number in range(3)]
    first, again = dict(simulate(requests)), dict(simulate(reversed(requests)))
    for request, result in first.items():
        assert not result.broken, result.describe(request)
        assert result.digest == again[request].digest, request.command


@pytest.mark.exhaustive
def test_a_seed_with_an_extra_process_repeats_in_other_processes():
    request = SeedRequest(1002, seconds=4, choices=(ONE_FOLDER, "busy"))
    assert len({result.digest for _ in range(4) for _, result in simulate([request])}) == 1


@pytest.mark.exhaustive
def test_the_rotation_of_a_key_sees_the_simulated_date(capfd):
    ((request, result),) = simulate([SeedRequest(3, seconds=5, choices=(ONE_FOLDER, "rotated-key"), trace=True)])
    assert not result.broken, result.describe(request)
    assert "`trilith cluster-key remove` after 2026-01-0" in capfd.readouterr().err


@pytest.mark.exhaustive
def test_a_violation_prints_the_command_that_repeats_it():
    words = ["simulate", "whole", "--seeds=1", "--seconds=1", f"--with={ONE_FOLDER}", "--with=recovery"]
    first = CliRunner().invoke(main, [*words, "--mutant", "lets a mirror fall behind"])
    again = CliRunner().invoke(main, shlex.split(first.stderr.partition("To repeat it: trilith chaos ")[2]))
    assert (first.exit_code, again.exit_code) == (1, 1)
    assert first.stderr == again.stderr


@pytest.mark.exhaustive
@pytest.mark.parametrize("seconds", [0, 4])
def test_a_seed_without_a_fault_says_so(seconds):
    words = ["simulate", "whole", "--seed=1003", f"--seconds={seconds}", f"--with={ONE_FOLDER}", "--with=wrong-clock"]
    result = CliRunner().invoke(main, words)
    assert (result.exit_code, "no fault was injected for seed 1003" in result.stderr) == (0, seconds == 0)


@pytest.mark.exhaustive
@pytest.mark.parametrize("send", [os.kill, os.killpg])
def test_a_terminated_run_ends_its_seed_and_removes_its_folder(send):
    seed = 3 * (10**9 + os.getpid())
    folder = Path(f"/dev/shm/trilith-seed-{seed}")
    command = [sys.executable, "-m", "chaos", "simulate", "whole", f"--seed={seed}", "--seconds=100000"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, start_new_session=True) as run:
        block_until((folder / "host-1").exists, timeout_s=120)
        send(run.pid, signal.SIGTERM)
        assert run.communicate(timeout=60)[1] == b""  # each process of the run holds this pipe
    assert not folder.exists()


@pytest.mark.exhaustive
def test_a_killed_seed_fails_with_that_cause_and_without_a_rate():
    seed = 3 * (10**9 + os.getpid())
    command = [sys.executable, "-m", "chaos", "simulate", "whole", f"--seed={seed}", "--seconds=100000"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as run:
        block_until(Path(f"/dev/shm/trilith-seed-{seed}/host-1").exists, timeout_s=120)
        os.kill(only_child(only_child(run.pid)), signal.SIGKILL)
        report = run.communicate(timeout=60)[0]
    assert run.returncode == 1
    assert "the simulator was killed" in report
    assert "per second" not in report


@pytest.mark.exhaustive
def test_a_run_reports_its_digest_as_json_and_removes_the_folder_of_a_killed_run():
    (left := Path(f"/dev/shm/trilith-seed-{3 * (10**9 + os.getpid())}/host-1")).mkdir(parents=True)
    result = CliRunner().invoke(
        main, ["simulate", "whole", "--seed=1003", "--seconds=0", f"--with={ONE_FOLDER}", "--json"]
    )
    assert f"digest {json.loads(result.stdout)['digests']['1003']}:" in result.stderr
    assert not left.parent.exists()


def only_child(pid):
    return int(Path(f"/proc/{pid}/task/{pid}/children").read_text())


def test_seeds_make_each_choice_in_each_of_its_layouts():
    plans = [SeedRequest(seed).plan() for seed in range(600)]
    made = {(name, plan.layout) for plan in plans for name in str(plan).split()}
    assert made == {
        (name, layout) for name, layouts in CHOICES.items() for layout in layouts if name not in CALENDAR_DAYS
    }


def test_given_choices_replace_those_of_the_seed():
    assert str(SeedRequest(1, choices=("kill", "coded")).plan()) == f"{FOUR_DRIVES} kill coded"
    assert SeedRequest(1, choices=(ONE_FOLDER,)).plan().faults


@pytest.mark.parametrize(
    "words", ["--with=one-folder --with=cut-links", "--seeds=0", "--seed=1 --seeds=2", "--mutant=x", "--seconds=nan"]
)
def test_impossible_options_are_refused(words):
    assert CliRunner().invoke(main, ["simulate", "whole", *words.split()]).exit_code == 2


@pytest.mark.exhaustive
def test_coverage_counts_the_lines_of_each_part():
    packs = Path(__file__).parents[3].glob("chunkd/store/pack*.py")
    rows = line_coverage.coverage_table({f"chunkd/store/{file.name}": set(range(2000)) for file in packs}).splitlines()[
        2:
    ]
    assert [row.split(" | ")[-1] for row in rows] == [f"{100 * (one == 'packs')} % |" for one in line_coverage.PARTS]
