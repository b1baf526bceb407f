"""Responses to `GET /status` for tests of commands. Fields that a test does not give are zero or empty."""

import msgspec

from api.operator.schema import ApiFacts, ChunkdFacts, MemberFacts, StatusFacts


def facts_of[T: msgspec.Struct](kind: type[T], **given: object) -> T:
    empty = {
        field.name: field.type() for field in msgspec.structs.fields(kind) if field.type in (str, int, float, bool)
    }
    return kind(**empty | given)


def status_of(members: list[MemberFacts], chunkds: list[ChunkdFacts]) -> StatusFacts:
    return facts_of(StatusFacts, leader=None, members=members, chunkds=chunkds, api=facts_of(ApiFacts))
