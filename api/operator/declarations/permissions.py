"""Converts between policies and the key `rights`, which lists the permissions on each bucket or prefix."""

from api.core.access.permissions import Grant, Right, policy_of, rights_in, rights_of
from api.operator.declarations.site import Site

type RightsByPlace = dict[str, tuple[Right, ...]]


def written_rights(document: str) -> RightsByPlace:
    """Return the permissions that a stored policy grants, for the key `rights`.

    The result is empty unless converting it back yields exactly the same policy.
    """
    found = rights_in(document)
    rights = {place: grant.rights for grant in (() if found is None else found.grants) for place in grant.places}
    return rights if rights and document_of_rights(rights) == document else {}


async def rights_document(site: Site, rights: RightsByPlace) -> str:
    """Build the policy that grants the permissions, after checking that their buckets exist.

    Raises Refused if the permissions are empty or invalid (InvalidArgument), or a bucket is missing (NoSuchBucket).
    """
    for place in rights:
        await site.bucket(place.partition("/")[0])
    return document_of_rights(rights)


def document_of_rights(rights: RightsByPlace) -> str:
    """Build the policy that grants the permissions, without checking that their buckets exist."""
    return policy_of(rights_of(*(Grant((place,), granted) for place, granted in rights.items())))
