"""The key `rights` of users, groups, roles and access keys: the permissions on each bucket or prefix."""

from api.core.access.permissions import Grant, Right, policy_of, rights_in, rights_of
from api.operator.declarations.site import Site

type RightsByPlace = dict[str, tuple[Right, ...]]


def written_rights(document: str) -> RightsByPlace:
    """The permissions that a stored policy grants. They are empty unless they give exactly that policy again."""
    found = rights_in(document)
    rights = {place: grant.rights for grant in (() if found is None else found.grants) for place in grant.places}
    return rights if rights and document_of_rights(rights) == document else {}


async def rights_document(site: Site, rights: RightsByPlace) -> str:
    """The policy that grants the permissions. Raises Refused (InvalidArgument, NoSuchBucket)."""
    for place in rights:
        await site.bucket(place.partition("/")[0])
    return document_of_rights(rights)


def document_of_rights(rights: RightsByPlace) -> str:
    """The policy that grants the permissions, whether their buckets exist or not."""
    return policy_of(rights_of(*(Grant((place,), granted) for place, granted in rights.items())))
