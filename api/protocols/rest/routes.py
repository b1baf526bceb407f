"""Parses the paths of the REST API. Does no I/O.

A key is exactly the percent-decoded bytes after `/objects/`; the key of an upload is its query parameter `key`.

    /objects                                        list the bucket `default`
    /objects/{key}                                  an object in the bucket
    /buckets                                        list buckets
    /buckets/{bucket}                               a bucket
    /buckets/{bucket}/plan                          whether it could be created
    /buckets/{bucket}/objects                       list its objects
    /buckets/{bucket}/objects/{key}                 an object in the bucket
    /buckets/{bucket}/search                        list its objects that meet conditions
    /buckets/{bucket}/versions                      list its versions
    /buckets/{bucket}/versioning                    its versioning state
    /buckets/{bucket}/policy                        its policy
    /buckets/{bucket}/access                        its access mode
    /buckets/{bucket}/copies                        its number of replicas
    /buckets/{bucket}/copies/plan                   what a change of its existing objects would take
    /buckets/{bucket}/encryption                    the encryption of its new objects
    /buckets/{bucket}/encryption/existing           encrypts its existing objects
    /buckets/{bucket}/quota                         its quota
    /buckets/{bucket}/limits                        its rate limits
    /buckets/{bucket}/lifecycle                     its lifecycle rules
    /buckets/{bucket}/lifecycle/plan                what given rules would delete or move
    /buckets/{bucket}/replication                   its replication rules, and the lag of each target
    /buckets/{bucket}/replication/failures          versions that could not be replicated
    /buckets/{bucket}/replication/check             checks the targets, and retries those versions
    /buckets/{bucket}/replication/verification      compares the bucket with its targets
    /buckets/{bucket}/public?folder=                a folder that everybody may read
    /buckets/{bucket}/links                         list its links, create one
    /buckets/{bucket}/links/{link}                  a link
    /buckets/{bucket}/website                       its website
    /buckets/{bucket}/compression                   which of its objects it compresses
    /buckets/{bucket}/caching                       its default Cache-Control, and what edges may keep
    /buckets/{bucket}/lock                          its object lock
    /buckets/{bucket}/retention?key=                the retention of an object
    /buckets/{bucket}/hold?key=                     the legal hold of an object
    /buckets/{bucket}/restore?key=                  makes an object in an archive readable
    /buckets/{bucket}/snapshots                     list its snapshots, take one
    /buckets/{bucket}/snapshots/{label}             a snapshot
    /buckets/{bucket}/schedules                     its schedules of snapshots
    /buckets/{bucket}/history                       how long it keeps every state
    /buckets/{bucket}/alias?at=                     the alias of a snapshot or a time
    /buckets/{bucket}/diff?from=                    what differs between two points in time
    /buckets/{bucket}/erase?key=                    erases a key from snapshots and history
    /buckets/{bucket}/jobs                          list its restores, clones and renames, start one
    /buckets/{bucket}/jobs/plan                     what such a job would do
    /buckets/{bucket}/jobs/{job}                    a job
    /buckets/{bucket}/inventories                   list its inventories
    /buckets/{bucket}/inventories/{name}            an inventory
    /buckets/{bucket}/inventories/{name}/reports    starts a report
    /buckets/{bucket}/feed                          whether its change feed is on
    /buckets/{bucket}/changes                       the changes in that feed
    /buckets/{bucket}/uploads                       list its multipart uploads, create one
    /buckets/{bucket}/uploads/{id}?key=             an upload
    /buckets/{bucket}/uploads/{id}/parts/{n}?key=   a part of an upload
    /_trilith/transactions                          atomic operations on several objects
"""

from typing import Literal, NamedTuple

from api.protocols.rest import transactions_schema as transactions
from metaraft.protocol.model import DEFAULT_BUCKET

type Target = Literal[
    "access",
    "alias",
    "buckets",
    "bucket",
    "bucket_plan",
    "caching",
    "compression",
    "changes",
    "copies",
    "copies_plan",
    "diff",
    "erase",
    "existing",
    "feed",
    "encryption",
    "history",
    "hold",
    "inventories",
    "inventory",
    "reports",
    "job",
    "jobs",
    "jobs_plan",
    "lifecycle",
    "link",
    "links",
    "listing",
    "lock",
    "object",
    "part",
    "plan",
    "replication",
    "failures",
    "replication_check",
    "verification",
    "policy",
    "public",
    "quota",
    "limits",
    "restore",
    "retention",
    "schedules",
    "search",
    "snapshot",
    "snapshots",
    "transactions",
    "upload",
    "uploads",
    "versioning",
    "versions",
    "website",
]

PREFIXES = (b"/objects", b"/buckets")
"""The prefixes with which all REST paths for buckets and objects begin."""

TRANSACTIONS = transactions.PATH.encode()

_DEFAULT = DEFAULT_BUCKET.encode()

_BUCKET_SUBPATHS: dict[bytes, Target] = {
    b"objects": "listing",
    b"search": "search",
    b"plan": "bucket_plan",
    b"versions": "versions",
    b"versioning": "versioning",
    b"policy": "policy",
    b"access": "access",
    b"public": "public",
    b"links": "links",
    b"copies": "copies",
    b"copies/plan": "copies_plan",
    b"encryption/existing": "existing",
    b"compression": "compression",
    b"caching": "caching",
    b"feed": "feed",
    b"changes": "changes",
    b"encryption": "encryption",
    b"quota": "quota",
    b"limits": "limits",
    b"lifecycle": "lifecycle",
    b"lifecycle/plan": "plan",
    b"replication": "replication",
    b"replication/failures": "failures",
    b"replication/check": "replication_check",
    b"replication/verification": "verification",
    b"lock": "lock",
    b"retention": "retention",
    b"hold": "hold",
    b"restore": "restore",
    b"snapshots": "snapshots",
    b"schedules": "schedules",
    b"history": "history",
    b"alias": "alias",
    b"diff": "diff",
    b"erase": "erase",
    b"inventories": "inventories",
    b"jobs": "jobs",
    b"jobs/plan": "jobs_plan",
    b"uploads": "uploads",
    b"website": "website",
}


class Route(NamedTuple):
    """A parsed REST path: its kind (`target`) and its components, which are still percent-encoded."""

    target: Target
    bucket: bytes = b""
    key: bytes = b""
    upload: bytes = b""
    part: bytes = b""
    label: bytes = b""


def match_path(path: bytes) -> Route | None:
    """Parse a raw path into a route, or return None if no route matches."""
    if path.startswith(b"/objects/"):
        return Route("object", _DEFAULT, path[9:])
    if path == b"/objects":
        return Route("listing", _DEFAULT)
    if path == b"/buckets":
        return Route("buckets")
    if not path.startswith(b"/buckets/"):
        return Route("transactions") if path == TRANSACTIONS else None
    bucket, slash, rest = path[9:].partition(b"/")
    if not slash:
        return Route("bucket", bucket)
    return Route("object", bucket, rest[8:]) if rest.startswith(b"objects/") else _match_bucket_subpath(bucket, rest)


def path_template(target: Target) -> str:
    """Return the path template of a route, with placeholders such as `{bucket}`."""
    if target == "transactions":
        return transactions.PATH
    in_bucket = {each: f"/{rest.decode()}" for rest, each in _BUCKET_SUBPATHS.items()}
    in_bucket |= {
        "bucket": "",
        "object": "/objects/{key}",
        "inventory": "/inventories/{name}",
        "reports": "/inventories/{name}/reports",
        "job": "/jobs/{job}",
        "link": "/links/{link}",
        "snapshot": "/snapshots/{label}",
        "upload": "/uploads/{upload}",
        "part": "/uploads/{upload}/parts/{part}",
    }
    return "/buckets" if target == "buckets" else "/buckets/{bucket}" + in_bucket[target]


def _match_bucket_subpath(bucket: bytes, rest: bytes) -> Route | None:
    if rest in _BUCKET_SUBPATHS:
        return Route(_BUCKET_SUBPATHS[rest], bucket)
    match rest.split(b"/"):
        case [b"snapshots", label]:
            return Route("snapshot", bucket, label=label)
        case [b"inventories", name]:
            return Route("inventory", bucket, label=name)
        case [b"inventories", name, b"reports"]:
            return Route("reports", bucket, label=name)
        case [b"jobs" | b"links" as kind, name]:
            return Route("job" if kind == b"jobs" else "link", bucket, label=name)
        case [b"uploads", upload]:
            return Route("upload", bucket, upload=upload)
        case [b"uploads", upload, b"parts", part]:
            return Route("part", bucket, upload=upload, part=part)
        case _:
            return None
