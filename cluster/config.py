"""`cluster.toml`, the bootstrap configuration of a cluster: processes, addresses, data folders, limits and timings.

Settings that an operator changes while the cluster runs are stored in the replicated log and take precedence over this
file. All roles on all hosts use the same file. Relative paths are relative to the file's folder.

An address is `unix:PATH` or `tcp:HOST:PORT`. In `listen`, port 0 selects any free port. `dial` is the address to which
other nodes connect, and defaults to `listen`.

The docstrings of the sections and their fields are the text of docs/reference/settings.md. A setting without a
docstring is described in `cluster.local.common_settings`.
"""

import ipaddress
import json
import os
import re
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit
lazy import difflib

import msgspec

from cluster.errors import Refused
from cluster.host_files import TOP_LEVEL_FILES, is_server_folder
from cluster.ldap import LdapConfig
from cluster.limits import RENAMED_SETTINGS, UNIX_PATH_BYTES_MAX, Limits, Timings, why_timings_invalid
from cluster.master_key import MasterKey, master_key_for, unwrap_value_if_possible, wrap_value
from cluster.oidc import JWKS_URL, OidcConfig, why_oidc_invalid
from cluster.outside_proxy import OutboundConfig
from cluster.text import decode_text, parse_seconds, parse_size, why_duration_ambiguous
from cluster.work_folder import HOME_LINK, RUN_NAME, is_work_folder, persistent_cluster_folder

FORMAT = 1
"""The format version of `cluster.toml`. Files with another version are refused."""

CODING_PATTERN = re.compile(r"auto|([0-9]{1,2})\+([0-9]{1,2})")
"""The syntax of an erasure coding setting: `DATA+PARITY` fragment counts, or `auto`."""

FILE_NAME = "cluster.toml"

_URL_PASSWORD = re.compile(r"(://[^/:@]*:)([^/]+)@")

PLAN_SUFFIX = ".replacing"
"""The suffix of the plan file that is stored next to a member's folder while the member is being replaced or added."""

MISSING_FOLDER = "missing"
"""The placeholder directory for nodes whose folder is unavailable.

`trilith server` sets a node's folder to `missing/NAME` while none of the responding folders on its command line
contains that node.
"""

AUDIT_TOKEN_USER = "$authorization"  # noqa: S105 - a user name, not a secret
"""A special user name for `audit.webhook`. Its password is sent as the entire Authorization header."""

DOMAIN = re.compile(r"[a-z0-9]([a-z0-9._-]{0,251}[a-z0-9])?")
KEY_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")
"""The syntax of the name of an encryption key."""

_REGION = re.compile(r"[A-Za-z0-9_-]{1,63}")
_ORIGIN = re.compile(r"https?://([A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?/?")
_NODE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,62}")
"""The syntax of a node name. It is restrictive because node names appear in file names, certificates and the log."""

_RESERVED_NAMES = frozenset({"supervisor"})
"""Names that no node may have, because the supervisor uses them for its own pid file and log."""


class UnixAddress(msgspec.Struct, frozen=True):
    """A Unix socket's absolute path."""

    path: str

    def __str__(self) -> str:
        return f"unix:{self.path}"


class TcpAddress(msgspec.Struct, frozen=True):
    """A TCP host and port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"tcp:[{self.host}]:{self.port}" if ":" in self.host else f"tcp:{self.host}:{self.port}"


type Address = UnixAddress | TcpAddress


class MemberConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A metadata member. The file of each host lists all members of the cluster."""

    name: str
    """The unique name of the node: 1 to 63 letters, digits and hyphens."""
    slot: int
    """The member's position in the quorum, starting at 1. Never change it."""
    incarnation: str
    """An id of 32 hex digits if the cluster was created with this member, and empty otherwise. Never change it."""
    listen: str
    """The address on which the node listens: `unix:PATH` or `tcp:HOST:PORT`."""
    dial: str = ""
    """The address that other nodes connect to, for example behind NAT; by default `listen`. If `listen` is a Unix
    socket or a loopback address, the node also listens here."""
    directory: str
    """The folder for the node's data."""
    host: str = "localhost"
    """The name or address of the host that runs the node."""


class ChunkdConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A disk and its chunk daemon."""

    name: str
    """The unique name of the node: 1 to 63 letters, digits and hyphens."""
    disk_id: str
    """The id of the disk that the chunk daemon was created with."""
    listen: str
    """The address on which the node listens: `unix:PATH` or `tcp:HOST:PORT`."""
    dial: str = ""
    """The address that other nodes connect to, for example behind NAT; by default `listen`. If `listen` is a Unix
    socket or a loopback address, the node also listens here."""
    directory: str
    """The folder for the node's data."""
    host: str = "localhost"
    """The name or address of the host that runs the node."""
    zone: str = ""
    """The initial failure zone of the disk; by default the host. Later edits have no effect: use `trilith disk set`."""
    weight: int = 100
    """The initial weight of the disk. Later edits have no effect."""


class ApiConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An API process. Several API processes on one host can listen on the same ports."""

    name: str
    """The unique name of the node: 1 to 63 letters, digits and hyphens."""
    object_listen: str = "127.0.0.1:9000"
    """The address of the object port, as `HOST:PORT`."""
    operator_listen: str = "127.0.0.1:9001"
    """The address of the operator port, as `HOST:PORT`."""
    host: str = "localhost"
    """The name or address of the host that runs the node."""
    tls_cert: str = ""
    """A PEM file with the certificate that turns on HTTPS for both ports. A renewed file needs no restart."""
    tls_key: str = ""
    """A PEM file with the private key of `tls_cert`."""
    insecure_listen: bool = False
    """Allows plain HTTP on an address other than loopback."""


class StewardConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A steward, which runs background tasks and has no listener. Stewards share the work."""

    name: str
    """The unique name of the node: 1 to 63 letters, digits and hyphens."""
    host: str = "localhost"
    """The name or address of the host that runs the node."""


type NodeConfig = MemberConfig | ChunkdConfig | ApiConfig | StewardConfig

MEMBER = "metaraft"
CHUNK_DAEMON = "chunkd"
STEWARD = "api.steward"

_ROLES = {MemberConfig: MEMBER, ChunkdConfig: CHUNK_DAEMON, ApiConfig: "api", StewardConfig: STEWARD}


def role_of(node: NodeConfig) -> str:
    """Return a node's role, which is the name of the module that runs the node.

    The role is included in the node's certificate and in its HELLO frame.
    """
    return _ROLES[type(node)]


class Identity(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The paths of the key files. Each host that runs an API process needs the last two, with mode 0600."""

    tls: str = "tls"
    """The folder with `ca.pem`, and with `NAME.pem` and `NAME.key` for each node of this host; used only with TCP."""
    credentials: str = "credentials.json"
    """The JSON file with the root's `access_key` and `secret_key`."""
    cluster_key: str = "cluster.key"
    """The file with the key that encrypts the secret keys of users and the named encryption keys. It has one key of 64
    hex digits per line, and the first one encrypts. One key marked `next` and up to 8 marked `former` only decrypt."""


class S3Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Settings of the S3 API and of the addresses that clients use."""

    domains: tuple[str, ...] = ("s3.localhost",)
    websites: tuple[str, ...] = ("*.s3-website.localhost",)
    region: str | None = None
    sigv2: bool = True
    trusted_proxies: tuple[str, ...] = ()
    public_url: str = ""
    new_buckets: Literal["policies", "acls"] = "policies"
    """With `"acls"`, new buckets accept ACLs, including public ones. With `"policies"`, only policies grant access."""
    new_bucket_encryption: str = ""
    public_listen: str = ""
    """An additional address, such as `0.0.0.0`, on which the object port serves other machines over TLS."""
    public_operator: bool = False
    """Also serves the operator port and the console on `public_listen`, over TLS."""
    like_minio: bool = False
    """Selects MinIO's behaviour where it differs from that of AWS."""
    cors_origins: tuple[str, ...] = ()
    console_url: str = ""
    console_redirect: Literal["on", "off"] = "on"
    """With `like_minio`, redirects browsers from the object port to the console; `"off"` disables this."""


class AuditConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Settings of the audit log, which the API processes write as JSON lines."""

    enabled: bool = True
    directory: str = "audit"
    """The folder for the log files."""
    webhook: str = ""
    reads: bool = False


class AlertsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Settings of alerts, which report the problems that `trilith status` finds."""

    webhook: str = ""


class MetricsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Settings of `GET /metrics`."""

    token_file: str = "metrics.token"  # noqa: S105 - a path, not a secret
    """A file with a token that can read the metrics and nothing else. You can write your own: at least 32 letters,
    digits, `-` and `_`, with the mode 0600 or 0640. It takes effect at once."""
    buckets: tuple[str, ...] = ()
    """The buckets whose sizes the metrics report individually."""
    public: bool = False
    """Lets anyone read the metrics at MinIO's paths, which include the names of all buckets."""


class ClockConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Settings of the clock that retention and expiry use."""

    trust_synchronized: bool = False
    """Counts all downtime for retention and expiry once the system's clock is synchronized. Needs a restart."""


class MirrorConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Settings of the mirrors, which are current copies of the metadata on data drives."""

    enabled: bool = True
    """Whether members keep mirrors. `false` removes the existing ones, and needs no restart."""


class TakeoverConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """The state of a takeover, in which Trilith was started on MinIO's folders and imports their data
    (`cluster.local.takeover`).

    `fingerprint` identifies MinIO's data, and `stamps` identify MinIO's last activity. `finished` is the time at which
    the copy was complete. `losses` counts the items that the operator agreed to leave out, and `notes` counts the other
    differences. `first_losses` and `first_buckets` are examples for the status. If `moves` is set, the takeover removes
    MinIO's files of each key after copying the key.
    """

    fingerprint: str
    moves: bool = False
    finished: str = ""
    stamps: tuple[int, ...] = ()
    losses: int = 0
    notes: int = 0
    first_losses: tuple[str, ...] = ()
    first_buckets: tuple[str, ...] = ()


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The entire content of `cluster.toml`."""

    format: int
    cluster_id: str
    founding_level: int = 1
    """The feature level at which the metadata log begins.

    A member that replays the log from the first entry starts at this level. The default is the level of clusters that
    were created before this setting existed. The current level is stored in the log.
    """
    founders: tuple[str, ...] = ()
    """The unique ids (incarnations) of the members that the cluster was created with, ordered by position in the quorum
    (slot).

    A member that replays the log from the first entry starts with this membership. The setting is required once the
    `member` sections differ from the original members.
    """
    copies: int = 3
    coded: str = ""
    compress: bool = False
    run: str = "run"
    """The folder for sockets, logs and process ids."""
    member: tuple[MemberConfig, ...] = ()
    chunkd: tuple[ChunkdConfig, ...] = ()
    api: tuple[ApiConfig, ...] = ()
    steward: tuple[StewardConfig, ...] = ()
    identity: Identity = Identity()
    s3: S3Config = S3Config()
    oidc: tuple[OidcConfig, ...] = ()
    ldap: LdapConfig = LdapConfig()
    audit: AuditConfig = AuditConfig()
    alerts: AlertsConfig = AlertsConfig()
    outbound: OutboundConfig = OutboundConfig()
    metrics: MetricsConfig = MetricsConfig()
    mirror: MirrorConfig = MirrorConfig()
    clock: ClockConfig = ClockConfig()
    limits: Limits = Limits()
    timings: Timings = Timings()
    takeover: TakeoverConfig | msgspec.UnsetType = msgspec.UNSET
    base: str = ""
    """The folder that contains `cluster.toml`. Set by `load`, and never written to the file."""
    ambiguous_durations: tuple[tuple[str, str], ...] = ()
    """The key and the text of each duration such as `1M` in the file. Set by `load`, and never written to the file."""

    def path(self, text: str) -> Path:
        """Resolve a path from `cluster.toml` to an absolute path.

        A path that is kept to reload its file must come from `unresolved_path`, because a renewal may move a link.
        """
        return self.unresolved_path(text).resolve()

    def unresolved_path(self, text: str) -> Path:
        """Return the absolute form of a path from `cluster.toml` without resolving symbolic links, so no drive is read.

        A work folder (a temporary folder from which the host runs) contains only settings, keys and sockets, so other
        paths lead through its link to the persistent cluster folder.
        """
        own = Path(self.base, text)
        if not is_work_folder(self.base) or text.partition("/")[0] in (*TOP_LEVEL_FILES, "tls", RUN_NAME, self.run):
            return own
        return own if os.path.isabs(text) or os.path.isfile(own) else Path(self.base, HOME_LINK, text)

    def host_file(self, name: str) -> Path:
        """Return the path of a file listed in `HOST_FILES`. The `identity` section may relocate the keys and `tls`."""
        if name.startswith("tls/"):
            return self.path(self.identity.tls) / name.removeprefix("tls/")
        if name.startswith("credentials.json"):
            return Path(f"{self.path(self.identity.credentials)}{name.removeprefix('credentials.json')}")
        return self.path(self.identity.cluster_key) if name == "cluster.key" else Path(self.base, name)

    @property
    def is_server(self) -> bool:
        """Whether this host has the folder layout of `trilith server`. Checks for marker files in `base`."""
        return is_server_folder(self.base)

    @property
    def home(self) -> str:
        """The persistent cluster folder, for messages and large files. Differs from `base` if the host runs from a
        temporary work folder."""
        return persistent_cluster_folder(self.base)

    @property
    def is_minio_takeover_unfinished(self) -> bool:
        """Whether the import of MinIO's data from the server's folders (a takeover) has started but is not complete."""
        return bool(self.takeover and not self.takeover.finished)

    def display_path(self, text: str) -> Path:
        """Return a path from `cluster.toml` as messages show it: under the persistent cluster folder, even if the host
        runs from a temporary work folder."""
        return Path(self.home, text)

    def log_file(self, name: str) -> Path:
        """Return the path of the file that receives a node's log and other output."""
        return Path(self.home, self.run, f"{name}.log")

    @property
    def founding_member_incarnations(self) -> dict[int, str]:
        """The unique ids (incarnations) of the members that the cluster was created with, by position in the quorum
        (slot)."""
        return dict(enumerate(self.founders, 1)) or {member.slot: member.incarnation for member in self.member}

    @property
    def has_secrets(self) -> bool:
        """Whether `cluster.toml` contains a sign-in secret or the alerts URL, in which case only its owner may read
        it."""
        return bool(self.ldap.bind_password or self.alerts.webhook) or any(each.client_secret for each in self.oidc)

    @property
    def master_key(self) -> MasterKey | None:
        """The key that wraps this host's secrets. Reads the key files, and raises Refused (NoMasterKey) or OSError."""
        return master_key_for(self.path(self.identity.credentials), self.path(self.identity.cluster_key))

    @property
    def insecure_sign_in_warning(self) -> str:
        """A warning if OIDC or LDAP sign-in is configured without verified TLS, or the empty string otherwise."""
        if any(each.discovery_url and not JWKS_URL.fullmatch(each.discovery_url) for each in self.oidc):
            return (
                "oidc.discovery_url does not use https://, so anyone on the network path to the issuer can forge a "
                "sign-in"
            )
        if self.ldap.urls and self.ldap.tls != "verified":
            return (
                f"ldap.tls is {self.ldap.tls}, so anyone on the network path to the LDAP server can read the passwords"
            )
        return ""

    def oidc_issuers(self) -> tuple[OidcConfig, ...]:
        """Return the `oidc` sections with absolute file paths.

        Symbolic links are not resolved, because Kubernetes updates a mounted file by changing its link.
        """
        return tuple(
            msgspec.structs.replace(
                each,
                ca_file=each.ca_file and str(self.unresolved_path(each.ca_file)),
                token_file=each.token_file and str(self.unresolved_path(each.token_file)),
                client_secret_file=each.client_secret_file and str(self.unresolved_path(each.client_secret_file)),
            )
            for each in self.oidc
        )

    @property
    def nodes(self) -> tuple[NodeConfig, ...]:
        """All processes: members, chunk daemons, APIs, stewards."""
        return (*self.member, *self.chunkd, *self.api, *self.steward)

    def node_named(self, name: str) -> NodeConfig:
        """Return the configuration of the node with this name.

        Raises Refused (UnknownNode) if there is no such node; the message lists the existing names.
        """
        nodes = self.nodes
        for node in nodes:
            if node.name == name:
                return node
        known = ", ".join(node.name for node in nodes)
        raise Refused("UnknownNode", f"no node is called {name!r} in {FILE_NAME}; the nodes are: {known}")


def check_folder_available(node: MemberConfig | ChunkdConfig) -> None:
    """Check that a node has a folder in which it can run or be replaced. Raises Refused (BadFolder) otherwise."""
    if node.directory == f"{MISSING_FOLDER}/{node.name}":
        advice = "pass that folder to `trilith server`, or pass an empty drive instead"
        raise Refused(
            "BadFolder",
            f"the folder of {node.name} does not respond, has diverged from the cluster or was not specified; {advice}",
        )


def parse_address(text: str, base: str = "") -> Address:
    """Parse `unix:PATH` or `tcp:HOST:PORT`. Raises Refused (BadAddress)."""
    scheme, _, rest = text.partition(":")
    if scheme == "unix" and rest:
        path = str(Path(base, rest)) if base else rest
        # Only the relative path of a socket in `run` counts: if the cluster folder's path is too long, these sockets
        # move to a temporary work folder with a short path.
        size = len((rest if rest.startswith(f"{RUN_NAME}/") else path).encode())
        if size > UNIX_PATH_BYTES_MAX:
            raise Refused(
                "BadAddress", f"socket path {path!r} is {size} bytes long; the limit is {UNIX_PATH_BYTES_MAX}"
            )
        return UnixAddress(path)
    host, _, port = rest.rpartition(":")
    if scheme == "tcp" and host and port.isascii() and port.isdigit() and int(port) <= 65535:
        return TcpAddress(host.strip("[]"), int(port))
    raise Refused("BadAddress", f"address {text!r} is neither unix:PATH nor tcp:HOST:PORT (port 0 to 65535)")


def load(file: Path) -> Config:
    """Read and validate a configuration file.

    Raises Refused (BadConfig) if the file is missing or invalid; the message states the key and its allowed values.
    """
    try:
        raw = parse_toml(file.read_bytes(), file)
    except FileNotFoundError:
        raise Refused("BadConfig", f"there is no {file}; run `trilith init` to create a cluster") from None
    if raw.get("format") != FORMAT:
        raise Refused(
            "BadConfig",
            f"{file}: format is {raw.get('format')!r}; this version of Trilith supports only format {FORMAT}",
        )
    return validate_config(raw | {"base": str(file.resolve().parent)}, file)


def parse_toml(content: bytes, file: Path) -> dict[str, Any]:
    """Parse the content of a TOML file. Raises Refused (BadConfig) if the content is not valid TOML."""
    try:
        return tomllib.loads(decode_text(content))
    except UnicodeDecodeError as error:
        raise Refused("BadConfig", f"{file} is not TOML: its encoding is not supported; save it as UTF-8") from error
    except tomllib.TOMLDecodeError as error:
        raise Refused("BadConfig", f"{file} is not TOML: {error}") from error


def validate_config(raw: dict[str, Any], file: Path) -> Config:
    """Convert the values read from `file` to a validated configuration. Raises Refused (BadConfig) if invalid.

    If the values have a `base`, their wrapped secrets are unwrapped. A process without the master key keeps them as
    they are, because most commands need none of them.
    """
    if base := raw.get("base"):
        change_secret_settings(raw, lambda one: unwrap_value_if_possible(one, Path(base, FILE_NAME)))
    reason = _rename_old_setting_keys(raw) or find_unknown_key(raw, Config, "")
    ambiguous = _replace_ambiguous_durations(raw)
    reason = reason or _convert_units_to_numbers(raw)
    try:
        config = msgspec.convert(raw | {"ambiguous_durations": ambiguous}, Config)
    except msgspec.ValidationError as error:
        raise Refused("BadConfig", f"{file}: {reason or error}") from error
    reason = reason or invalid(config)
    if reason is not None:
        raise Refused("BadConfig", f"{file}: {reason}")
    return config


def change_secret_settings(raw: dict[str, Any], change: Callable[[str], str]) -> None:
    """Replace each password in the raw values of a configuration. Of a URL, only the password is replaced."""
    for section, name in (("ldap", "bind_password"), ("oidc", "client_secret")):
        for table in toml_tables_of(raw.get(section)):
            if isinstance(value := table.get(name), str) and value:
                table[name] = change(value)
    for section, name in (("audit", "webhook"), ("alerts", "webhook"), ("outbound", "proxy")):
        for table in toml_tables_of(raw.get(section)):
            if isinstance(value := table.get(name), str):
                table[name] = _URL_PASSWORD.sub(lambda found: f"{found[1]}{change(found[2])}@", value, count=1)


def invalid(config: Config) -> str | None:
    """Return the reason why the configuration is invalid, or None if it is valid."""
    reason = (
        _validate_node_names([node.name for node in config.nodes])
        or _validate_members(config)
        or _validate_s3_section(config.s3)
        or why_oidc_invalid(config.oidc)
        or config.ldap.invalid()
        or _validate_webhook_url("audit", config.audit.webhook)
        or _validate_webhook_url("alerts", config.alerts.webhook)
        or config.outbound.invalid()
    )
    if reason is not None:
        return reason
    if config.founding_level < 1:
        return f"founding_level is {config.founding_level}; it must be at least 1"
    if config.coded and not CODING_PATTERN.fullmatch(config.coded):
        return f"`coded` is {config.coded!r}; it must be auto, or data and parity fragments such as 4+2"
    if config.copies < 1:
        return f"copies is {config.copies}; it must be at least 1"
    if config.limits.inline_bytes > config.limits.inline_bytes_max:
        return (
            f"limits.inline_bytes is {config.limits.inline_bytes}; it must be at most {config.limits.inline_bytes_max}"
        )
    for section in (config.limits, config.timings):
        for name in section.__struct_fields__:
            if (getattr(section, name) or 0) < 0:
                return f"{name} is {getattr(section, name)}; it must not be negative"
    reason = why_timings_invalid(config.timings)
    if reason is not None:
        return f"timings: {reason}"
    return _validate_addresses(config)


def _validate_members(config: Config) -> str | None:
    slots, first = sorted(member.slot for member in config.member), len(config.founders or config.member)
    if first not in (1, 3, 5):
        return f"there are {first} members; a cluster must be created with 1, 3 or 5 members"
    if not config.founders and slots != list(range(1, first + 1)):
        return f"member slots must be 1 to {first}, with a different slot in each [[member]] section"
    return (
        None
        if slots and slots == sorted(set(slots))
        else "there must be at least one [[member]] section, and each must have a different slot"
    )


def _validate_addresses(config: Config) -> str | None:
    for node in config.nodes:
        addresses = () if isinstance(node, ApiConfig | StewardConfig) else (node.listen, node.dial or node.listen)
        for text in addresses:
            try:
                parse_address(text, config.base)
            except Refused as error:
                return f"{node.name}: {error.message}"
    return None


def _validate_node_names(names: list[str]) -> str | None:
    for name in names:
        if not _NODE_NAME.fullmatch(name) or name in _RESERVED_NAMES:
            return (
                f"node name {name!r} is not allowed: use 1 to 63 letters, digits and hyphens; 'supervisor' is reserved"
            )
    doubled = {name for name in names if names.count(name) > 1}
    return f"these node names are used more than once: {', '.join(sorted(doubled))}" if doubled else None


def _validate_s3_section(section: S3Config) -> str | None:
    for domain in section.domains:
        if not DOMAIN.fullmatch(domain):
            return (
                f"s3.domains has {domain!r}; a domain may contain only lower-case letters, digits, dots and hyphens, "
                "and no port"
            )
    for name in section.websites:
        if not DOMAIN.fullmatch(domain := name.removeprefix("*.")) or domain in section.domains:
            return (
                f"s3.websites has {name!r}; it must be a name such as www.example.com or *.example.com that is not in "
                "s3.domains"
            )
    if section.region is not None and not _REGION.fullmatch(section.region):
        return f"s3.region is {section.region!r}; it must be 1 to 63 letters, digits, hyphens and underscores"
    if section.new_bucket_encryption and not KEY_NAME.fullmatch(section.new_bucket_encryption):
        return f"s3.new_bucket_encryption is {section.new_bucket_encryption!r}; it must be `default` or a key's name"
    if section.public_url and not _ORIGIN.fullmatch(section.public_url):
        return (
            f"s3.public_url is {section.public_url!r}; it must be a URL without a path, such as https://s3.example.com"
        )
    if section.console_url and not _is_console_url(section.console_url):
        return f"s3.console_url is {section.console_url!r}; it must be a URL such as https://example.com/storage/"
    if section.public_operator and not section.public_listen:
        return "s3.public_operator needs s3.public_listen and a certificate: first run `trilith certificate renew NAME`"
    for network in section.trusted_proxies:
        try:
            ipaddress.ip_network(network, strict=False)
        except ValueError:
            return f"s3.trusted_proxies has {network!r}, which is not an IP address or a network such as 10.0.0.0/8"
    return None


def _is_console_url(url: str) -> bool:
    """Return whether `url` is a valid console URL. Its path is restricted because it is used in a cookie."""
    return _is_http_url(url) and bool(re.fullmatch(r"https?://[\w.:\[\]-]+(/[\w.~%-]+)*/?", url, re.ASCII))


def _validate_webhook_url(section: str, url: str) -> str | None:
    if url and not _is_http_url(url.rstrip()):
        return (  # the message omits the URL, which may contain a password
            f"{section}.webhook must be a URL like https://[USER:PASSWORD@]HOST[:PORT]/PATH, or with http://; spaces, "
            "non-ASCII characters, and any of /?#[] in the password must be percent-encoded"
        )
    return None


def _is_http_url(text: str) -> bool:
    try:
        url = urlsplit(text)
        has_address = bool(url.hostname) and url.port != 0
    except ValueError:
        return False
    is_encoded = text.isprintable() and " " not in text and (url.path + url.query).isascii()
    return text.startswith(("http://", "https://")) and has_address and is_encoded


def _rename_old_setting_keys(raw: dict[str, Any]) -> str | None:
    """Replace the old names of renamed keys in `raw`. Return an error message if a key appears under both names."""
    for section, names in RENAMED_SETTINGS.items():
        given = raw.get(section)
        if not isinstance(given, dict):
            continue
        for old_name, current_name in names.items():
            if old_name in given:
                if current_name in given:
                    return f"{section}.{old_name} is the old name of {section}.{current_name}; set only one of them"
                given[current_name] = given.pop(old_name)
    return None


def is_duration_key(key: str) -> bool:
    """Return whether a key of `[limits]` or `[timings]` holds a duration."""
    return key.endswith(("_s", "_s_min", "_s_max")) and "_per_s" not in key and "_bytes" not in key


def _replace_ambiguous_durations(raw: dict[str, Any]) -> list[tuple[str, str]]:
    """Replace each duration such as `1M` in `raw` with a number, and return the keys and their texts.

    Earlier releases stored such values, so refusing them would stop the host, and make its backups unusable. The number
    is that many minutes, but at least the default, so that a value meant as months deletes nothing within minutes.
    """
    found = []
    for section, defaults in (("limits", Limits()), ("timings", Timings())):
        given = raw.get(section)
        for key, text in given.items() if isinstance(given, dict) else ():
            is_ambiguous = isinstance(text, str) and is_duration_key(key) and why_duration_ambiguous(text)
            if is_ambiguous and (minutes_s := parse_seconds(text.lower())) is not None:
                raw[section][key] = max(minutes_s, getattr(defaults, key, None) or 0)
                found.append((f"{section}.{key}", text))
    return found


def _convert_units_to_numbers(raw: dict[str, Any]) -> str | None:
    """Convert the sizes and durations with units in `raw` to numbers.

    The name of a key determines whether it is a size or a duration. Returns an error message if a value cannot be
    parsed.
    """
    for section in ("limits", "timings"):
        given = raw.get(section)
        for key, text in given.items() if isinstance(given, dict) else ():
            if not isinstance(text, str):
                continue
            if "_bytes" in key:
                number: float | None = parse_size(text.removesuffix("/s") if "_per_s" in key else text)
                allowed = 'a number of bytes, or a size such as "128 MiB"'
            elif is_duration_key(key):
                number, allowed = parse_seconds(text), 'a number of seconds, or a duration such as "500ms" or "1h"'
            else:
                number, allowed = None, "a number, without quotes"
            if number is None:
                return f"{section}.{key} is {text!r}; it must be {allowed}"
            raw[section][key] = number
    return None


def find_unknown_key(raw: dict[str, Any], struct: type[msgspec.Struct], where: str) -> str | None:
    """Return an error message for the first key that `struct` does not define, suggesting the closest valid key."""
    fields = {field.name: field.type for field in msgspec.structs.fields(struct)}
    for key, value in raw.items():
        if key not in fields:
            known = sorted(set(fields) - {"base", "ambiguous_durations"})
            near = difflib.get_close_matches(key, known, n=1)
            hint = f"did you mean {near[0]!r}?" if near else f"valid keys are: {', '.join(known)}"
            return f"unknown key {where + key!r}; {hint}"
        inner = _find_struct_type(fields[key])
        items = value if isinstance(value, list) else [value]
        for item in items:
            if inner is not None and isinstance(item, dict):
                found = find_unknown_key(item, inner, f"{where}{key}.")
                if found is not None:
                    return found
    return None


def _find_struct_type(hint: Any) -> type[msgspec.Struct] | None:
    """Return the struct in a field's type annotation: the type itself, or a struct inside a union or container."""
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return hint
    return next(filter(None, map(_find_struct_type, getattr(hint, "__args__", ()))), None)


def dump(config: Config, key: MasterKey | None = None) -> str:
    """Return the configuration as TOML that `load` can read back. A `key` wraps its passwords.

    The sections `s3`, `audit`, `outbound`, `metrics`, `limits` and `timings` omit values that equal their defaults.
    """
    values = msgspec.to_builtins(config)
    del values["base"], values["ambiguous_durations"]
    change_secret_settings(values, lambda one: wrap_value(one, key))
    return dump_raw_config(values)


def dump_raw_config(values: dict[str, Any]) -> str:
    """Return the raw values of a configuration file as TOML."""
    lines = ["# Bootstrap configuration of a Trilith cluster, created by `trilith init`.", ""]
    tables: list[str] = []
    for name, value in values.items():
        if sections := toml_tables_of(value):
            tables += [dump_toml_section(name, one, is_repeated=one is not value) for one in sections if one]
        # The keys `coded` and `compress` are left out while they are empty or off.
        elif value not in ((), []) and (value or name not in ("coded", "compress")):
            lines.append(f"{name} = {toml_value(value)}")
    return "\n".join([*lines, "", *tables])


def toml_tables_of(value: Any) -> list[dict[str, Any]]:
    """Return the TOML tables that a top-level value consists of, or an empty list for a plain value."""
    return [one for one in (value if isinstance(value, list | tuple) else [value]) if isinstance(one, dict)]


def dump_toml_section(name: str, values: dict[str, Any], *, is_repeated: bool) -> str:
    """Return one section as TOML, with the header `[[name]]` if `is_repeated` and `[name]` otherwise."""
    header = f"[[{name}]]\n" if is_repeated else f"[{name}]\n"
    return header + "".join(f"{key} = {toml_value(value)}\n" for key, value in values.items())


def toml_value(value: Any) -> str:
    """Format a value as single-line TOML."""
    if isinstance(value, dict):
        keys = {name: name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else toml_value(name) for name in value}
        return "{" + ", ".join(f"{keys[name]} = {toml_value(one)}" for name, one in value.items()) + "}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(toml_value, value))}]"
    if isinstance(value, float):
        return repr(value)  # TOML can represent inf, but JSON cannot
    # All other JSON values are valid TOML, except that TOML requires DEL to be escaped.
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
