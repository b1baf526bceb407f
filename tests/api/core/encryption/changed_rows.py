"""Reads of an encrypted object whose rows were changed."""

import pytest
from msgspec.structs import replace

from api.core.operations.object_reads import open_as_stream
from api.runtime.http.ranges import Span
from cluster.errors import Corrupt
from tests.api.core.encryption.modes import CUSTOMER_KEY, root_call


async def read(store, found, customer_key=CUSTOMER_KEY):
    """Read an object as if the metadata had returned these rows. Returns the first piece."""
    objects = store.cluster.apps.operations.objects
    key = (await objects.decrypt_object_key(found, "k", customer_key, root_call())).key
    async with open_as_stream(objects.open_content(found, Span(0, found.version.size), root_call(), key)) as pieces:
        return bytes(await anext(pieces))


def with_version(found, **changes):
    return replace(found, version=replace(found.version, **changes))


def with_body(found, **changes):
    return with_version(found, body=replace(found.version.body, **changes))


async def refuses(store, changed, customer_key=CUSTOMER_KEY):
    for found in changed:
        with pytest.raises(Corrupt):
            await read(store, found, customer_key)
