"""A descriptor that is left open is found, whatever else is closed meanwhile."""

import os

from cluster.rpc.shared_memory import create_memory_file
from tests.descriptors import watch_descriptors


def test_a_descriptor_is_found_although_it_has_the_number_and_the_name_of_a_closed_one():
    earlier = create_memory_file()
    opened = watch_descriptors()
    os.close(earlier)
    assert opened() == []
    later = create_memory_file()
    assert opened() == ["/memfd:trilith (deleted)"]
    os.close(later)
    assert opened() == []
