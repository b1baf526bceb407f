"""The common settings: those that the web console can change, and that `trilith settings list --explain` explains.

* No common setting names a file, a folder or a listening address, because the console must not reach into a host.
* Each `meaning` is also the text of the setting's row in docs/reference/settings.md.
"""

from typing import Literal, NamedTuple

from cluster.limits import MIB


class CommonSetting(NamedTuple):
    """The description of a common setting.

    `kind` selects the form field. `unset` says what applies without a value. A number must be at least `minimum` to be
    accepted from the console. A setting `needs_root` if it could be used to take over a console session, to get around
    a policy, or to evade the audit log.
    """

    title: str
    kind: Literal["switch", "number", "text", "list", "duration", "rate"]
    meaning: str
    example: str = ""
    unset: str = "none"
    minimum: int = 0
    needs_root: bool = False


SETTING_GROUPS: dict[str, dict[str, CommonSetting]] = {
    "Addresses": {
        "s3.public_url": CommonSetting(
            "Public URL",
            "text",
            "URL at which other machines reach the object port; shared links use it",
            "https://s3.example.com",
            needs_root=True,
        ),
        "s3.console_url": CommonSetting(
            "Console URL",
            "text",
            "URL of the console behind a reverse proxy; can include a path",
            "https://example.com/storage/",
            needs_root=True,
        ),
        "s3.trusted_proxies": CommonSetting(
            "Trusted proxies",
            "list",
            "addresses or networks of reverse proxies that are trusted to report the client's address",
            "10.0.0.0/8",
            needs_root=True,
        ),
        "s3.domains": CommonSetting(
            "Bucket domains",
            "list",
            "domains for virtual-host style requests, as in `BUCKET.s3.localhost`",
            "s3.example.com",
            needs_root=True,
        ),
        "s3.websites": CommonSetting(
            "Website domains",
            "list",
            "host names for static websites; a `*` stands for the name of a bucket",
            "*.sites.example.com",
            needs_root=True,
        ),
    },
    "S3 clients": {
        "s3.region": CommonSetting(
            "Region",
            "text",
            "region of all buckets; if unset, the client that creates a bucket chooses its region",
            "eu-west-1",
        ),
        "s3.cors_origins": CommonSetting(
            "Allowed origins (CORS)",
            "list",
            "websites whose scripts may send requests to buckets without CORS rules",
            "https://app.example.com",
            unset="all with `trilith server`, otherwise none",
        ),
        "s3.sigv2": CommonSetting(
            "Signature Version 2", "switch", "accepts Signature Version 2, which boto3 and the AWS CLI use for links"
        ),
    },
    "New buckets": {
        "copies": CommonSetting(
            "Copies", "number", "number of replicas for new buckets; existing buckets keep theirs", minimum=1
        ),
        "coded": CommonSetting(
            "Erasure coding",
            "text",
            "erasure coding for new buckets, as data and parity fragments, or `auto`; used instead of `copies`",
            "4+2",
        ),
        "compress": CommonSetting("Compression", "switch", "turns on compression for new buckets"),
        "s3.new_bucket_encryption": CommonSetting(
            "Encryption",
            "text",
            "default encryption of new buckets: `default` for SSE-S3, or the name of a key",
            "default",
        ),
    },
    "Alerts and audit log": {
        "alerts.webhook": CommonSetting(
            "Alert webhook",
            "text",
            "URL that receives alerts when a problem begins or ends; can include a user name and a password",
            "https://ntfy.example.com/storage",
        ),
        "audit.enabled": CommonSetting(
            "Audit log", "switch", "records every change and every denied request", needs_root=True
        ),
        "audit.reads": CommonSetting(
            "Audit reads", "switch", "also records permitted reads and listings", needs_root=True
        ),
        "audit.webhook": CommonSetting(
            "Audit webhook",
            "text",
            "URL to which the lines of the audit log are also posted, as `application/x-ndjson`",
            "https://logs.example.com/trilith",
            needs_root=True,
        ),
        "timings.console_session_s": CommonSetting(
            "Session length",
            "duration",
            "time after which a user must sign in to the web console again",
            minimum=60,
            needs_root=True,
        ),
    },
    "Repair and cleanup": {
        "timings.absent_after_s": CommonSetting(
            "Repair delay",
            "duration",
            "how long a disk must be down before its replicas are recreated on other disks",
            minimum=60,
        ),
        "limits.repair_bytes_per_s": CommonSetting(
            "Repair bandwidth",
            "rate",
            "maximum repair traffic in the whole cluster; also limits rewrites",
            "100 MiB/s",
            unset="automatic",
            minimum=MIB,
        ),
        "timings.chunk_scrub_s": CommonSetting(
            "Scrub period",
            "duration",
            "period in which each disk reads and verifies all its replicas once, to find bit rot",
            minimum=3600,
        ),
        "timings.upload_abandoned_s": CommonSetting(
            "Unfinished uploads",
            "duration",
            "time without a new part after which a multipart upload is aborted, unless a lifecycle rule applies to it",
            minimum=3600,
        ),
    },
}

COMMON_SETTINGS = {key: setting for group in SETTING_GROUPS.values() for key, setting in group.items()}
