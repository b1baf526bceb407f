"""Only the current holder of a slice stores its progress or drops its surplus replicas."""

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.chunks import DropSurplusReplicas
from metaraft.protocol.commands.steward import RenewShare, ReportSlices
from metaraft.protocol.model import STEWARD_LEASE_MS
from metaraft.protocol.queries.chunks import GetSliceScans
from metaraft.protocol.scans import SliceScan
from tests.metaraft.metadata import COPIES, Metadata


def test_a_steward_reports_only_on_the_slices_that_it_holds():
    metadata = Metadata(4)
    first = metadata.do(RenewShare("a", 0, 0, is_working=False))
    metadata.do(RenewShare("b", 0, 0, is_working=False))
    share = metadata.do(RenewShare("a", first.lease_epoch, first.share.epoch, is_working=False)).share
    own, other = SliceScan(share.slice_numbers[0], 7, b"cursor"), min({*range(64)} - {*share.slice_numbers})
    metadata.do(ReportSlices((own,), share.epoch))
    for number in (other, own.number, None, -1, 64):
        assert metadata.do(ReportSlices((own, SliceScan(number, 7)), share.epoch)).code == "BadCommand"
    assert [metadata.ask(GetSliceScans(scan)).slices for scan in (7, 8)] == [(own,), ()]
    drops = [DropSurplusReplicas(COPIES, (), epoch) for epoch in (first.lease_epoch, share.epoch)]
    for command in drops:
        assert isinstance(metadata.do(command), Done)
    metadata.now_ms += STEWARD_LEASE_MS
    metadata.do(RenewShare("c", 0, 0, is_working=False))
    for command in (*drops, ReportSlices((own,), share.epoch)):
        assert metadata.do(command).code == "StaleSteward"
