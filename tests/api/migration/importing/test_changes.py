"""A stream says up to when it is complete, and a pass over changed keys finds what a full pass would."""

from api.client.s3 import S3Client
from api.migration.importing.changes import BACKLOG_MAX, StreamPosition
from api.migration.importing.report import Report
from api.migration.importing.run import Options, open_import
from api.migration.importing.source import SourceStore
from tests.api.migration.importing.between_clusters import blocking
from tests.api.migration.importing.odd_import import _environment, md5  # noqa: F401 - a fixture
from tests.api.migration.importing.odd_source import Stored, odd_source


def test_what_has_waited_in_a_buffer_does_not_advance_the_position():
    position = StreamPosition(offset_s=100)
    position.record_keepalive(200)
    position.record_keepalive(200.001)
    position.record_message(10, 200.002)
    assert position.complete_s < 110
    position.record_keepalive(201)
    position.record_keepalive(201.5)
    assert 200 <= position.complete_s <= 201


def test_a_backlog_is_a_gap_and_a_high_rate_is_none():
    times = [number / 5000 for number in range(2 * BACKLOG_MAX)]
    prompt, paused = StreamPosition(0), StreamPosition(0)
    assert all(prompt.record_message(sent_s, sent_s + 0.01) for sent_s in times)
    assert not all(paused.record_message(sent_s, sent_s + 5) for sent_s in times)


@blocking
def test_a_pass_over_changed_keys_lists_no_bucket_and_keeps_the_totals_and_failures(target):
    good = Stored(b"1", md5(b"1"))
    objects, asked = {"a": good, "a/b": good, "bad": Stored(b"2", good.etag), "c": good}, []
    with odd_source(objects, instead=asked.append) as source:
        report, origin = Report(), SourceStore("old", lambda: S3Client(source))
        with open_import(origin, target, ["box"], Options(jobs=1, follows=True), report) as passes:
            passes.run(["box"])
            asked.clear()
            del objects["a"], objects["a/b"]
            objects["d"] = good
            passes.run(["box"], {"box": {"a": "", "d": ""}})
            assert (report.count.source, report.count.present, list(report.failed.first)) == (3, 2, ["box/bad"])
            objects["bad"] = good
            passes.run(["box"], {})
        assert (report.count.present, report.deleted, report.summarize_comparison_with_source(kept_buckets=0)) == (
            3,
            2,
            "equal to the source",
        )
        assert all("prefix" in one.query for one in asked if {"versions", "list-type"} & one.query.keys())
