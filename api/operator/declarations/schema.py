"""The tables of a declaration file, which are also the JSON bodies of the routes.

The help of `trilith apply` lists each key. In a JSON body, each secret is a literal string, because only the command
reads variables and files. A field that is None is not in the file, and keeps the value that it has in the cluster.
"""

from typing import Any, Literal, get_args

import msgspec

from api.core.access.permissions import BucketPermission
from api.core.operations.settings.website import Website
from cluster.config import find_unknown_key
from cluster.errors import Refused
from metaraft.protocol.iam.model import Ownership, Permission
from metaraft.protocol.targets import MessageFormat

APPLY_S_MAX = 600.0
"""The maximum time that the cluster spends on applying one file."""

SECRET_FIELDS = frozenset({"secret", "password", "signing_secret", "session_token", "certificate"})
"""The names of the secret fields, whose values never appear in a response."""


class Table(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The base class of all tables in a declaration file."""

    def given_fields(self) -> dict[str, Any]:
        """Return the fields that the file sets, that is, those that are not None."""
        return {name: value for name, value in msgspec.structs.asdict(self).items() if value is not None}

    def __repr__(self) -> str:
        return f"{type(self).__name__}([hidden])"


class TextSource(Table, frozen=True):
    """A reference to a text in a `file`, in the environment variable `env`, or already `stored` in the cluster.

    The `trilith` command resolves files and variables before it sends the declaration.
    """

    file: str = ""
    env: str = ""
    stored: bool = False

    def __post_init__(self) -> None:
        if bool(self.file) + bool(self.env) + self.stored != 1:
            raise ValueError("specify exactly one of file, env and stored")


STORED = TextSource(stored=True)

type Text = str | TextSource
type Count = int | Literal["none"]
type Amount = int | str
"""A number, a size such as `10GiB`, or `none`."""

type PublicAccessFlag = Literal["new-acls", "acls", "new-policies", "policies"]
"""The four flags of the S3 public access block, in the order in which S3 lists them."""


class Lock(Table, frozen=True):
    mode: Literal["governance", "compliance"]
    days: int = 0
    years: int = 0


class SnapshotSchedule(Table, frozen=True):
    every: str
    keep: int


class Transition(Table, frozen=True):
    to: str
    days: int | None = None
    date: str | None = None


class NoncurrentTransition(Table, frozen=True):
    to: str
    days: int
    keep_versions: int | None = None


class LifecycleRule(Table, frozen=True):
    id: str = ""
    enabled: bool = True
    prefix: str = ""
    tags: dict[str, str] = {}
    larger_than: Amount | None = None
    smaller_than: Amount | None = None
    expire_days: int | None = None
    expire_date: str | None = None
    expire_markers: bool | None = None
    noncurrent_days: int | None = None
    keep_versions: int | None = None
    abort_uploads_days: int | None = None
    move: list[Transition] = []
    move_noncurrent: list[NoncurrentTransition] = []


class ReplicationRule(Table, frozen=True):
    target: str
    id: str = ""
    enabled: bool = True
    prefix: str = ""
    tags: dict[str, str] = {}
    existing: bool = True
    deletes: bool = True
    kms: bool = True
    storage_class: str = ""
    kms_key: str = ""


class NotificationRule(Table, frozen=True):
    target: str
    id: str = ""
    events: tuple[str, ...] = ("created", "removed", "expired")
    prefix: str = ""
    suffix: str = ""


class InventoryRule(Table, frozen=True):
    id: str
    to: str
    enabled: bool = True
    schedule: Literal["daily", "weekly"] = "daily"
    prefix: str = ""
    versions: bool = False
    fields: tuple[str, ...] = ()
    encrypt: bool | str = False


class Cors(Table, frozen=True):
    origins: tuple[str, ...]
    methods: tuple[str, ...]
    headers: tuple[str, ...] = ()
    exposed: tuple[str, ...] = ()
    max_age_s: int | None = None
    id: str | None = None


class BucketTable(Table, frozen=True):
    owner: str | None = None
    region: str | None = None
    copies: int | None = None
    coded: str | None = None
    versioning: bool | Literal["suspended"] | None = None
    lock: bool | Lock | None = None
    history: str | None = None
    snapshots: list[SnapshotSchedule] | None = None
    quota: Amount | None = None
    quota_objects: Count | None = None
    limit_requests: Count | None = None
    limit_bytes: Amount | None = None
    encrypt: bool | str | None = None
    encrypt_existing: bool | None = None
    bucket_key: bool | None = None
    block_customer_keys: bool | None = None
    compress: bool | None = None
    compress_encrypted: bool | None = None
    compress_existing: bool | None = None
    cache_control: str | None = None
    edge_responses: bool | None = None
    feed: bool | None = None
    tags: dict[str, str] | None = None
    requester_pays: bool | None = None
    website: bool | Website | None = None
    block_public: list[PublicAccessFlag] | None = None
    ownership: Ownership | None = None
    acl: dict[str, list[Permission]] | None = None
    access: Literal["private", "public-read", "authenticated-read"] | None = None
    policy: Text | None = None
    archive_small: bool | None = None
    cors: list[Cors] | None = None
    lifecycle: list[LifecycleRule] | None = None
    notification: list[NotificationRule] | None = None
    inventory: list[InventoryRule] | None = None
    replication: list[ReplicationRule] | None = None


class PolicyTable(Table, frozen=True):
    path: str | None = None
    description: str | None = None
    tags: dict[str, str] | None = None
    document: Text | None = None


class GroupTable(Table, frozen=True):
    """The `[group.NAME]` table of a declaration file. The tables of users and roles inherit its fields."""

    path: str | None = None
    rights: dict[str, tuple[BucketPermission, ...]] | None = None
    partial_name: bool | None = None
    policies: list[str] | None = None
    inline: dict[str, Text] | None = None


class UserTable(GroupTable, frozen=True):
    account: str | None = None
    id: str | None = None
    display_name: str | None = None
    email: str | None = None
    groups: list[str] | None = None
    boundary: str | None = None
    tags: dict[str, str] | None = None
    quota: Amount | None = None
    quota_objects: Count | None = None
    limit_requests: Count | None = None
    limit_bytes: Amount | None = None


class RoleTable(GroupTable, frozen=True):
    description: str | None = None
    session: str | None = None
    boundary: str | None = None
    tags: dict[str, str] | None = None
    trust: Text | None = None


class KeyTable(Table, frozen=True):
    user: str | None = None
    secret: Text | None = None
    active: bool | None = None
    expires: str | None = None
    description: str | None = None
    rights: dict[str, tuple[BucketPermission, ...]] | None = None
    partial_name: bool | None = None
    policy: Text | None = None


class TargetTable(Table, frozen=True):
    url: Text | None = None
    format: MessageFormat | None = None
    login: Text | None = None
    password: Text | None = None
    signing_secret: Text | None = None
    session_token: Text | None = None
    certificate: Text | None = None
    allow: tuple[str, ...] | None = None
    block_writes: bool | None = None
    region: str | None = None
    bandwidth: Amount | None = None
    addressing: Literal["path", "virtual"] | None = None
    allow_loss: tuple[str, ...] | None = None
    ca: Text | None = None


class Declaration(Table, frozen=True):
    """A whole declaration file: the tables of each kind of resource, by name."""

    bucket: dict[str, BucketTable] = {}
    user: dict[str, UserTable] = {}
    key: dict[str, KeyTable] = {}
    group: dict[str, GroupTable] = {}
    role: dict[str, RoleTable] = {}
    policy: dict[str, PolicyTable] = {}
    target: dict[str, TargetTable] = {}


class Change(msgspec.Struct, omit_defaults=True):
    """A change to one `field` of the table `kind.name`. An empty `field` means that the resource is new.

    The values of a secret field are omitted.
    """

    kind: str
    name: str
    field: str = ""
    before: Any = None
    after: Any = None


class ApplyResult(msgspec.Struct):
    """The changes that were applied, or would be.

    `undeclared` lists the settings and access keys that declared resources have in the cluster, but not in the file.
    """

    changes: list[Change] = []
    warnings: list[str] = []
    undeclared: list[str] = []


class ExportResult(msgspec.Struct):
    """An exported declaration, with warnings about what another cluster needs before it can be applied there."""

    declaration: Declaration
    warnings: list[str]


def parse_declaration(values: dict[str, Any]) -> Declaration:
    """Convert decoded TOML or JSON into a declaration. Raises Refused (InvalidDeclaration), listing the problems."""
    kinds = {field.name: get_args(field.type)[1] for field in msgspec.structs.fields(Declaration)}
    problems = [find_unknown_key(dict.fromkeys(values), Declaration, "")]
    for kind, shape in kinds.items():
        tables = values.get(kind, {})
        if isinstance(tables, dict) and all(isinstance(table, dict) for table in tables.values()):
            problems += (_validate_table(f"{kind}.{name}", table, shape) for name, table in tables.items())
        else:
            problems.append(f"each {kind} must be a table with its name, such as [{kind}.NAME]")
    raise_if_problems([problem for problem in problems if problem])
    return msgspec.convert(values, Declaration)


def raise_if_problems(problems: list[str]) -> None:
    """Report the problems of a declaration, if there are any, by raising Refused (InvalidDeclaration).

    The message has one line for each of the first 20 problems.
    """
    if problems:
        more = [f"and {len(problems) - 20} more"] if len(problems) > 20 else []
        raise Refused("InvalidDeclaration", "\n".join(problems[:20] + more))


def _validate_table(table_name: str, table: dict[str, Any], shape: type[Table]) -> str | None:
    if len(table) == 1 and not table.keys() & shape.__struct_fields__ and isinstance(next(iter(table.values())), dict):
        return f"{find_unknown_key(table, shape, f'{table_name}.')} (a name with a dot needs quotes)"
    try:
        msgspec.msgpack.encode(msgspec.convert(table, shape))
    except OverflowError:
        return f"{table_name}: a number is too large"
    except msgspec.ValidationError as error:
        reason, _, inner = str(error).replace(" | null", "").partition(" - at `$")
        if inner.startswith(".rights[...]"):
            inner, reason = (
                ".rights",
                f"{reason}; each bucket needs a list of: {', '.join(get_args(BucketPermission.__value__))}",
            )
        return find_unknown_key(table, shape, f"{table_name}.") or f"{table_name}{inner.rstrip('`')}: {reason}"
    return None
