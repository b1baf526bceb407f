"""`trilith check --read`: which replicas the daemons verify, and what the report says about them."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from api.cli.check import command
from api.cli.main import main
from api.host.admin import check
from api.operator.admin.check.verification import UnverifiedReplicas, VerificationTotals
from cluster.errors import Refused, Unavailable
from tests.api.local_operations import running_operations
from tests.api.operator.admin.check.printed import print_report
from tests.api.operator.admin.local_admin import chunk_of, read_and_compare
from tests.api.steward.local_steward import DATA_BYTES, stop_daemon, stored
from trilith._client.names import Name


@pytest.mark.exhaustive
async def test_damaged_and_lost_objects_are_named_and_repaired(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with running_operations(tmp_path) as o:
        for key in ("damaged", "fine", "lost"):
            await stored(o, key)
        damaged, lost = await chunk_of(o, "damaged"), await chunk_of(o, "lost")
        for number, chunk in ((1, damaged), (0, lost), (1, lost), (2, lost)):
            o.disks.flip(number, bytes.fromhex(chunk), 0)
        report = await read_and_compare(o)
        assert report.read == VerificationTotals(replicas=9, bytes=9 * DATA_BYTES, corrupt=4)
        assert [(one.key, one.lost) for one in report.objects] == [("damaged", 0), ("lost", 1)]
        assert (report.faulty, report.lost, report.is_complete) == (2, 1, True)
        capsys.readouterr()
        report = await read_and_compare(o, repair=True)
        capsys.readouterr()
        print_report(report, "")
        assert capsys.readouterr().out.splitlines() == [
            f"bucket/damaged version null: chunk {damaged} was corrupt on n2, and is repaired",
            f"bucket/lost version null: chunk {lost} lost: corrupt on n1, n2, n3",
            "read 9 replicas (175.8 KiB): 4 corrupt",
            "3 chunks: 1 lost; 1 object or upload is affected, and 1 other is repaired",
        ]
        assert [one.key for one in (await read_and_compare(o)).objects] == ["lost"]


async def test_a_prefix_limits_what_is_read_and_a_shared_chunk_is_read_once(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        await stored(o, "a/copy", await stored(o, "a/one"))
        await stored(o, "b")
        o.disks.flip(0, bytes.fromhex(await chunk_of(o, "b")), 0)
        report = await read_and_compare(o, Name("bucket", "a/"))
        assert (report.read, report.has_no_differences) == (VerificationTotals("bucket/a/", 3, 3 * DATA_BYTES), True)
        assert (await read_and_compare(o, Name("bucket", ""))).read == VerificationTotals(
            "bucket/", 6, 6 * DATA_BYTES, corrupt=1
        )
        for scope, code in ((Name("other", ""), "NoSuchBucket"), (Name("bucket", "k" * 2000), "BadQuery")):
            with pytest.raises(Refused) as refused:
                await read_and_compare(o, scope)
            assert refused.value.code == code


async def test_replicas_of_a_stopped_or_refusing_daemon_are_counted_as_unread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_operations(tmp_path) as o:
        await stored(o, "one")
        await stored(o, "two")
        await stop_daemon(o, 0)
        _, refusing, restarting = o.disks.clients
        verify, failures = restarting.verify, [Unavailable("ConnectionLost", "")]

        async def refuse(*_arguments, **_named):
            raise Refused("DiskFailed", "the disk has failed")

        async def fail_once(*arguments, **named):
            if failures:
                raise failures.pop()
            return await verify(*arguments, **named)

        monkeypatch.setattr(refusing, "verify", refuse)
        monkeypatch.setattr(restarting, "verify", fail_once)
        report = await read_and_compare(o)
        assert not report.is_complete
        assert report.read.replicas == 2
        assert report.read.unread == [
            UnverifiedReplicas("n1", "the chunk daemon did not respond", 2),
            UnverifiedReplicas("n2", "DiskFailed: the disk has failed", 2),
        ]


def test_a_missing_bucket_has_the_exit_code_for_not_found(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def operate(*_):
        raise Refused("NoSuchBucket", "no bucket 'nosuch'")

    monkeypatch.setattr(check, "run_with_cluster", operate)
    monkeypatch.setattr(
        command, "load_cluster_config", lambda _: SimpleNamespace(cluster_id="", run="", path=tmp_path.joinpath)
    )
    assert CliRunner().invoke(main, ["check", "--read", "nosuch"]).exit_code == 3
