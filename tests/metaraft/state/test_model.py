"""The state machine against a plain model of objects, references and disks, in any order of commands.

The model has daemons too: a disk holds a chunk since the highest `seen` it was given, and deletes it only for a
horizon above that. Uploads wait between their acknowledgements and their commit for as long as they like, collection
runs between, and between a daemon's deletion and a steward's deletion of it anything may happen. Stewards replace each
other, and those that were replaced go on. What must hold throughout: the machine answers as the model does, counters
are exact, a chunk that is referenced is on every disk that its row names, and no disk is taken out of its row.
"""

from hypothesis import settings

from tests.examples import examples
from tests.metaraft.state.objects_world import World

World.TestCase.settings = settings(max_examples=examples(60), stateful_step_count=50)
TestWorld = World.TestCase
