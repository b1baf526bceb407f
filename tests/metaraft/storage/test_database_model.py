"""The database against the models of objects, versions and uploads, with commands and crashes in any order."""

from hypothesis import settings

from tests.examples import examples
from tests.metaraft.state import objects_world, versions_world
from tests.metaraft.storage.crashing_metadata import Dying


class Objects(Dying, objects_world.World):
    """Objects, references, disks and stewards."""


class Versions(Dying, versions_world.World):
    """Versions, uploads and their parts, and the queries on them."""


Objects.TestCase.settings = settings(max_examples=examples(25), stateful_step_count=50)
TestObjects = Objects.TestCase
Versions.TestCase.settings = settings(max_examples=examples(25), stateful_step_count=50)
TestVersions = Versions.TestCase
