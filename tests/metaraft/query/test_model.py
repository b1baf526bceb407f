"""Queries after random commands, compared with a reference model of versions and uploads."""

from hypothesis import settings

from tests.examples import examples
from tests.metaraft.query.world import World

World.TestCase.settings = settings(max_examples=examples(60), stateful_step_count=30)
TestWorld = World.TestCase
