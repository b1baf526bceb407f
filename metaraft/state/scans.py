"""Stores the progress of the chunk scan separately for each slice, which is a range of chunk ids. Does no I/O."""

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.steward import ReportSlices
from metaraft.protocol.results import Result, refused
from metaraft.protocol.slices import Share
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import Kind, space_key
from metaraft.rows.slices import slices_of_epoch
from metaraft.state.counters import Counters


def record_slice_scans(counters: Counters, space: int, command: ReportSlices) -> Result:
    """Store the scan progress that a steward reports for its slices, which are the ranges of chunk ids assigned to
    it."""
    held = Share(command.epoch, slices_of_epoch(counters.rows, command.epoch)).slice_numbers
    rows = {one.number: one for one in command.slices if one.number is not None and one.number in held}
    if len(rows) < len(command.slices):
        return refused("BadCommand", "a steward reports only the slices that it holds, each of them once")
    for number, one in rows.items():
        counters.rows.put(space_key(space, Kind.SLICE_SCAN) + bytes([number]), encode_row(one))
    return Done(counters.revision(space))
