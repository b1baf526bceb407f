"""Versions and uploads against a plain model, in any order of commands.

The model keeps each key's history as a list, each part as the bytes that it stands for, and counts by going through
all of it. What must hold throughout: the machine answers as the model does; versions, null versions, usage and uploads
are what the model has, in the rows and in each query; references and shared parts are counted exactly; no row of a part
is left behind; and a chunk that is referred to is never marked as garbage.
"""

from hypothesis import settings

from tests.examples import examples
from tests.metaraft.state.versions_world import World

World.TestCase.settings = settings(max_examples=examples(60), stateful_step_count=50)
TestWorld = World.TestCase
