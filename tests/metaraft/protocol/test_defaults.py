"""A command is stored without the fields that have their defaults, so these defaults are part of the format."""

import json
from pathlib import Path

import msgspec

from metaraft.protocol.commands import AnyCommand
from tests.metaraft.structs import fields, structs_in

RECORDED = Path(__file__).parents[2] / "stored/command-defaults.json"


def defaults_in_commands():
    """The default of each field that may be omitted, as msgpack in hex."""
    return {
        f"{kind.__name__}.{field.name}": msgspec.msgpack.encode(
            field.default_factory() if field.default is msgspec.NODEFAULT else field.default
        ).hex()
        for kind in structs_in(AnyCommand)
        if kind.__struct_config__.omit_defaults
        for field in fields(kind)
        if not field.required
    }


def test_no_default_has_changed():
    """If this fails for a new field, add that field to the file. Never change a line of the file."""
    assert defaults_in_commands() == json.loads(RECORDED.read_text())
