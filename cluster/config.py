"""`cluster.toml`, the bootstrap configuration of a cluster: processes, addresses, data folders, limits and timings.

Settings that an operator changes while the cluster runs are in the replicated log and take precedence. All roles use
the same file, on each host of the cluster. Relative paths are relative to its folder.

An address is `unix:PATH` or `tcp:HOST:PORT` (`listen` with port 0: any free one). `dial` is the address that other
nodes use; by default it is that of `listen`.
"""

import ipaddress
import json
import os
import re
import tomllib
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

import msgspec

from cluster.errors import Refused
from cluster.host_files import OWN_FILES, is_server_folder
from cluster.ldap import LdapConfig
from cluster.limits import RENAMED, UNIX_PATH_BYTES_MAX, Limits, Timings, invalid_timings
from cluster.oidc import JWKS_URL, OidcConfig, invalid_oidc
from cluster.outside_proxy import OutboundConfig
from cluster.text import decode_text, parse_seconds, parse_size
from cluster.work_folder import HOME_LINK, RUN_NAME, home_of, is_work_folder

FORMAT = 1
"""Version of the file's format; files of other versions are refused."""

CODING = re.compile(r"auto|([0-9]{1,2})\+([0-9]{1,2})")
"""How people name a coding: data fragments and parity fragments, or `auto`."""

FILE_NAME = "cluster.toml"

PLAN_SUFFIX = ".replacing"
"""A file with this suffix lies beside the folder of a member that is being replaced or added."""

MISSING = "missing"
"""`trilith server` sets the folder of a node to `missing/NAME` while no given folder that responds has the node."""

AUDIT_TOKEN_USER = "$authorization"  # noqa: S105 - a name
"""The password of this user in `audit.webhook` is sent as the whole Authorization header."""

DOMAIN = re.compile(r"[a-z0-9]([a-z0-9._-]{0,251}[a-z0-9])?")
KEY_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")
"""The name of a named key."""

_REGION = re.compile(r"[A-Za-z0-9_-]{1,63}")
_ORIGIN = re.compile(r"https?://([A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?/?")
_NODE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,62}")
"""Node names are used in file names, certificates and the log."""

_RESERVED_NAMES = frozenset({"supervisor"})
"""The supervisor's own pid file and log have this name."""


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
    """One metadata member. `slot` is its place in the quorum, from 1. `incarnation` has 32 hex digits if the cluster
    was created with this member, and is empty otherwise."""

    name: str
    slot: int
    incarnation: str
    listen: str
    dial: str = ""
    directory: str
    host: str = "localhost"


class ChunkdConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One chunk daemon and its disk. `zone` is the failure zone, by default the host."""

    name: str
    disk_id: str
    listen: str
    dial: str = ""
    directory: str
    host: str = "localhost"
    zone: str = ""
    weight: int = 100


class ApiConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One API process: its HTTP listeners as `host:port`. Processes of one host may share ports (SO_REUSEPORT).

    `tls_cert` and `tls_key` make the object port speak HTTPS.
    """

    name: str
    object_listen: str = "127.0.0.1:9000"
    operator_listen: str = "127.0.0.1:9001"
    host: str = "localhost"
    tls_cert: str = ""
    tls_key: str = ""
    insecure_listen: bool = False


class StewardConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One steward, the background worker. It has no listener. Several stewards divide the work."""

    name: str
    host: str = "localhost"


type NodeConfig = MemberConfig | ChunkdConfig | ApiConfig | StewardConfig

MEMBER = "metaraft"
CHUNK_DAEMON = "chunkd"
STEWARD = "api.steward"

_ROLES = {MemberConfig: MEMBER, ChunkdConfig: CHUNK_DAEMON, ApiConfig: "api", StewardConfig: STEWARD}


def role_of(node: NodeConfig) -> str:
    """The role of a node, which is the name of the module that runs the node. Certificates and HELLO carry it."""
    return _ROLES[type(node)]


class Identity(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Paths of key files.

    `tls` is the folder with `ca.pem`, and with `NAME.pem` and `NAME.key` for each node of this host (TCP only). Each
    host with an API has the other two files, with mode 0600. `credentials` has the root key (JSON: access_key,
    secret_key). `cluster_key` has the key that encrypts users' secrets and named keys (64 hex digits).
    """

    tls: str = "tls"
    credentials: str = "credentials.json"
    cluster_key: str = "cluster.key"


class S3Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Settings of the S3 dialect.

    * A host name below one of the `domains` names a bucket (`BUCKET.s3.localhost`).
    * `websites` are the host names of websites: `*.DOMAIN` with a bucket for the star, or the name of a bucket.
    * `region` is the region of all buckets. Without it, each bucket has the region that its owner chose.
    * `sigv2` allows Signature Version 2. By default boto3, the AWS CLI and programs built on them use that version to
      presign URLs and forms.
    * `trusted_proxies` lists the addresses and networks whose `X-Forwarded-For` gives the address of a client.
    * `public_url` is the URL at which browsers reach the object port.
    * `public_listen` is an address at which the object port also serves, with TLS (`api.runtime.server.public_port`).
    * `public_operator` opens the operator port, with the console, in the same way.
    * `new_buckets` is `acls` if new buckets accept ACLs, also public ones. With `policies`, only policies grant access.
    * `new_bucket_encryption` names the key that encrypts the objects of new buckets; `default` means SSE-S3.
    * `like_minio` chooses the behaviour of MinIO where it differs from AWS.
    * `cors_origins` are the origins that a bucket without CORS rules allows: by default none, or all with `like_minio`.
    * `console_url` is the URL at which browsers reach the operator port. It may have a path that a proxy removes.
    * `console_redirect` leads browsers from the object port to the console, with `like_minio`.
    """

    domains: tuple[str, ...] = ("s3.localhost",)
    websites: tuple[str, ...] = ("*.s3-website.localhost",)
    region: str | None = None
    sigv2: bool = True
    trusted_proxies: tuple[str, ...] = ()
    public_url: str = ""
    new_buckets: Literal["policies", "acls"] = "policies"
    new_bucket_encryption: str = ""
    public_listen: str = ""
    public_operator: bool = False
    like_minio: bool = False
    cors_origins: tuple[str, ...] = ()
    console_url: str = ""
    console_redirect: Literal["on", "off"] = "on"


class AuditConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """The audit log of the API processes. They write JSON lines to `directory`, and post them to `webhook`. The webhook
    is an HTTP URL, which may have a user and a password for Basic authentication. With `reads`, allowed reads are
    logged too."""

    enabled: bool = True
    directory: str = "audit"
    webhook: str = ""
    reads: bool = False


class AlertsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """The URL that gets the problems of the status (`api.operator.alerts`), in the form of the audit log's
    `webhook`."""

    webhook: str = ""


class MetricsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Settings of `GET /metrics`. The token in `token_file` allows reading the metrics and nothing else; the file may
    be missing. `buckets` lists the buckets whose size is reported by name. With `public`, MinIO's paths for metrics
    need no token."""

    token_file: str = "metrics.token"  # noqa: S105 - a path
    buckets: tuple[str, ...] = ()
    public: bool = False


class MirrorConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Whether members keep mirrors of the metadata on data drives. If not, they remove the existing ones."""

    enabled: bool = True


class TakeoverConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """The record of a cluster that was created on the folders of MinIO (`cluster.local.takeover`).

    `fingerprint` stands for MinIO's data, and `stamps` for MinIO's last activity. `finished` is the time at which all
    was copied. `losses` counts what the operator has agreed to leave out, and `notes` counts the other differences.
    The names are for the status. A takeover that `moves` removes MinIO's files of each key that it has copied.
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
    """The whole file. `copies` is the number of replicas of each chunk."""

    format: int
    cluster_id: str
    founding_level: int = 1
    """Feature level at which the metadata log begins. A member that replays the log from the first entry starts at this
    level. The default is the level of clusters that are older than this key. The current level is in the log."""
    founders: tuple[str, ...] = ()
    """The incarnations that the cluster was created with, from slot 1 on. A member that replays the log from the first
    entry starts with them. The key is needed once the sections `member` are not those of the creation."""
    copies: int = 3
    coded: str = ""
    """The coding of new buckets, like `4+2` or `auto`. If it is empty, they get `copies`."""
    compress: bool = False
    """Whether new buckets compress their plain objects."""
    run: str = "run"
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
    limits: Limits = Limits()
    timings: Timings = Timings()
    takeover: TakeoverConfig | msgspec.UnsetType = msgspec.UNSET  # earlier releases refuse the key
    base: str = ""
    """Folder of the file, set by `load`; never written."""

    def path(self, text: str) -> Path:
        """A path from the file as an absolute path."""
        return self.place(text).resolve()

    def place(self, text: str) -> Path:
        """As `path`, but links stay, so no drive is read. A work folder has only the settings, keys and sockets."""
        own = Path(self.base, text)
        if not is_work_folder(self.base) or text.partition("/")[0] in (*OWN_FILES, "tls", RUN_NAME, self.run):
            return own
        return own if os.path.isabs(text) or os.path.isfile(own) else Path(self.base, HOME_LINK, text)

    def host_file(self, name: str) -> Path:
        """The path of a file of `HOST_FILES`. The section `identity` may put the keys and the folder `tls`
        elsewhere."""
        if name.startswith("tls/"):
            return self.path(self.identity.tls) / name.removeprefix("tls/")
        if name.startswith("credentials.json"):
            return Path(f"{self.path(self.identity.credentials)}{name.removeprefix('credentials.json')}")
        return self.path(self.identity.cluster_key) if name == "cluster.key" else Path(self.base, name)

    @property
    def is_server(self) -> bool:
        """Whether this host has the layout of `trilith server`. Reads the folder `base`."""
        return is_server_folder(self.base)

    @property
    def home(self) -> str:
        """The cluster's folder on a drive, for messages and large files. `base` may be a work folder."""
        return home_of(self.base)

    @property
    def is_taking_over(self) -> bool:
        """Whether the cluster still lacks a part of MinIO's data."""
        return bool(self.takeover and not self.takeover.finished)

    def shown(self, text: str) -> Path:
        """A path from the file for messages, which must not name a work folder."""
        return Path(self.home, text)

    def log_file(self, name: str) -> Path:
        """The file with a node's log and other output."""
        return Path(self.home, self.run, f"{name}.log")

    @property
    def first_incarnations(self) -> dict[int, str]:
        """The incarnations that the cluster was created with, by slot."""
        return dict(enumerate(self.founders, 1)) or {member.slot: member.incarnation for member in self.member}

    @property
    def has_secrets(self) -> bool:
        """Whether the file has a password for sign-in or the URL for alerts, so that only its owner may read it."""
        return bool(self.ldap.bind_password or self.alerts.webhook) or any(each.client_secret for each in self.oidc)

    @property
    def sign_in_warning(self) -> str:
        """The risk that the operator has accepted by a setting for sign-in without verified TLS, or else the empty
        string."""
        if any(each.discovery_url and not JWKS_URL.fullmatch(each.discovery_url) for each in self.oidc):
            return "oidc.discovery_url has no https://, so whoever is on the network to the issuer can forge a sign-in"
        if self.ldap.urls and self.ldap.tls != "verified":
            return f"ldap.tls is {self.ldap.tls}, so whoever is on the network to the directory can read the passwords"
        return ""

    def issuers(self) -> tuple[OidcConfig, ...]:
        """The sections `oidc`, with complete paths. Links are not resolved: Kubernetes replaces a file by its link."""
        return tuple(
            msgspec.structs.replace(
                each,
                ca_file=each.ca_file and str(self.place(each.ca_file)),
                token_file=each.token_file and str(self.place(each.token_file)),
                client_secret_file=each.client_secret_file and str(self.place(each.client_secret_file)),
            )
            for each in self.oidc
        )

    @property
    def nodes(self) -> tuple["NodeConfig", ...]:
        """All processes: members, chunk daemons, APIs, stewards."""
        return (*self.member, *self.chunkd, *self.api, *self.steward)

    def role(self, name: str) -> "NodeConfig":
        """The section of the process with this name. Raises Refused (UnknownNode) with the known names."""
        nodes = self.nodes
        for node in nodes:
            if node.name == name:
                return node
        known = ", ".join(node.name for node in nodes)
        raise Refused("UnknownNode", f"no node is called {name!r} in {FILE_NAME}; there are: {known}")


def refuse_missing(node: MemberConfig | ChunkdConfig) -> None:
    """Raises Refused (BadFolder) if a node has no folder in which it could run or be replaced."""
    if node.directory == f"{MISSING}/{node.name}":
        advice = "give it to `trilith server`, or an empty drive in its place"
        raise Refused("BadFolder", f"the folder of {node.name} hangs, has another history or was not given; {advice}")


def address(text: str, base: str = "") -> Address:
    """Parse `unix:PATH` or `tcp:HOST:PORT`. Raises Refused (BadAddress)."""
    scheme, _, rest = text.partition(":")
    if scheme == "unix" and rest:
        path = str(Path(base, rest)) if base else rest
        # If the cluster's folder has a long path, the sockets in `run` go to a work folder.
        size = len((rest if rest.startswith(f"{RUN_NAME}/") else path).encode())
        if size > UNIX_PATH_BYTES_MAX:
            raise Refused(
                "BadAddress", f"socket path {path!r} has {size} bytes; at most {UNIX_PATH_BYTES_MAX} are possible"
            )
        return UnixAddress(path)
    host, _, port = rest.rpartition(":")
    if scheme == "tcp" and host and port.isascii() and port.isdigit() and int(port) <= 65535:
        return TcpAddress(host.strip("[]"), int(port))
    raise Refused("BadAddress", f"address {text!r} is neither unix:PATH nor tcp:HOST:PORT (port 0 to 65535)")


def load(file: Path) -> Config:
    """Read and check a configuration. Raises Refused (BadConfig) naming the key and what is allowed."""
    try:
        raw = parse_toml(file.read_bytes(), file)
    except FileNotFoundError:
        raise Refused("BadConfig", f"there is no {file}; `trilith init` creates one") from None
    if raw.get("format") != FORMAT:
        raise Refused("BadConfig", f"{file}: format is {raw.get('format')!r}; this version reads {FORMAT}")
    return checked(raw | {"base": str(file.resolve().parent)}, file)


def parse_toml(content: bytes, file: Path) -> dict[str, Any]:
    """The values in the content of a file. Raises Refused (BadConfig)."""
    try:
        return tomllib.loads(decode_text(content))
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise Refused("BadConfig", f"{file} is not TOML: {error}") from error


def checked(raw: dict[str, Any], file: Path) -> Config:
    """The configuration with these values, which come from `file`. Raises as `load`."""
    reason = _use_present_names(raw) or unknown_key(raw, Config, "") or _use_numbers(raw)
    try:
        config = msgspec.convert(raw, Config)
    except msgspec.ValidationError as error:
        raise Refused("BadConfig", f"{file}: {reason or error}") from error
    reason = reason or invalid(config)
    if reason is not None:
        raise Refused("BadConfig", f"{file}: {reason}")
    return config


def invalid(config: Config) -> str | None:
    """Why no cluster can run with this configuration, or None."""
    reason = (
        _invalid_names([node.name for node in config.nodes])
        or _invalid_members(config)
        or _invalid_s3(config.s3)
        or invalid_oidc(config.oidc)
        or config.ldap.invalid()
        or _invalid_webhook("audit", config.audit.webhook)
        or _invalid_webhook("alerts", config.alerts.webhook)
        or config.outbound.invalid()
    )
    if reason is not None:
        return reason
    if config.founding_level < 1:
        return f"founding_level is {config.founding_level}; the first level is 1"
    if config.coded and not CODING.fullmatch(config.coded):
        return f"coded is {config.coded!r}; it must be like 4+2, or auto"
    if config.copies < 1:
        return f"copies is {config.copies}; it must be at least 1"
    if config.limits.inline_bytes > config.limits.inline_bytes_max:
        return f"limits.inline_bytes is {config.limits.inline_bytes}; at most {config.limits.inline_bytes_max}"
    for section in (config.limits, config.timings):
        for name in section.__struct_fields__:
            if (getattr(section, name) or 0) < 0:
                return f"{name} is {getattr(section, name)}; it must not be negative"
    reason = invalid_timings(config.timings)
    if reason is not None:
        return f"timings: {reason}"
    return _invalid_addresses(config)


def _invalid_members(config: Config) -> str | None:
    slots, first = sorted(member.slot for member in config.member), len(config.founders or config.member)
    if first not in (1, 3, 5):
        return f"there are {first} members; a quorum has 1, 3 or 5 slots"
    if not config.founders and slots != list(range(1, first + 1)):
        return f"member slots must be 1 to {first}, each once"
    return None if slots and slots == sorted(set(slots)) else "there must be a member, and each slot only once"


def _invalid_addresses(config: Config) -> str | None:
    for node in config.nodes:
        addresses = () if isinstance(node, ApiConfig | StewardConfig) else (node.listen, node.dial or node.listen)
        for text in addresses:
            try:
                address(text, config.base)
            except Refused as error:
                return f"{node.name}: {error.message}"
    return None


def _invalid_names(names: list[str]) -> str | None:
    for name in names:
        if not _NODE_NAME.fullmatch(name) or name in _RESERVED_NAMES:
            return f"node name {name!r} is not allowed: 1 to 63 letters, digits and hyphens, and not 'supervisor'"
    doubled = {name for name in names if names.count(name) > 1}
    return f"node names are given twice: {', '.join(sorted(doubled))}" if doubled else None


def _invalid_s3(section: S3Config) -> str | None:
    for domain in section.domains:
        if not DOMAIN.fullmatch(domain):
            return f"s3.domains has {domain!r}; a domain has lower-case letters, digits, dots, hyphens, and no port"
    for name in section.websites:
        if not DOMAIN.fullmatch(domain := name.removeprefix("*.")) or domain in section.domains:
            return f"s3.websites has {name!r}; it must be like www.example.com or *.example.com, and not in s3.domains"
    if section.region is not None and not _REGION.fullmatch(section.region):
        return f"s3.region is {section.region!r}; it must be 1 to 63 letters, digits, hyphens and underscores"
    if section.new_bucket_encryption and not KEY_NAME.fullmatch(section.new_bucket_encryption):
        return f"s3.new_bucket_encryption is {section.new_bucket_encryption!r}; it must be `default` or a key's name"
    if section.public_url and not _ORIGIN.fullmatch(section.public_url):
        return f"s3.public_url is {section.public_url!r}; it must be like https://s3.example.com, without a path"
    if section.console_url and not _is_console_url(section.console_url):
        return f"s3.console_url is {section.console_url!r}; it must be like https://example.com/storage/"
    if section.public_operator and not section.public_listen:
        return "s3.public_operator needs s3.public_listen and a certificate: first run `trilith certificate renew NAME`"
    for network in section.trusted_proxies:
        try:
            ipaddress.ip_network(network, strict=False)
        except ValueError:
            return f"s3.trusted_proxies has {network!r}, which is no address or network, such as 10.0.0.0/8"
    return None


def _is_console_url(url: str) -> bool:
    """Its path goes into a cookie."""
    return _is_http_url(url) and bool(re.fullmatch(r"https?://[\w.:\[\]-]+(/[\w.~%-]+)*/?", url, re.ASCII))


def _invalid_webhook(section: str, url: str) -> str | None:
    if url and not _is_http_url(url.rstrip()):
        return (  # without the value, which may have a password
            f"{section}.webhook must be a URL like https://[USER:PASSWORD@]HOST[:PORT]/PATH, or with http://; spaces,"
            " other characters than ASCII, and any of /?#[] in the password must be percent-encoded"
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


def _use_present_names(raw: dict[str, Any]) -> str | None:
    """Replace previous names of keys. Returns the error if a key is there under both names."""
    for section, names in RENAMED.items():
        given = raw.get(section)
        if not isinstance(given, dict):
            continue
        for former, present in names.items():
            if former in given:
                if present in given:
                    return (
                        f"{section}.{former} is the former name of {section}.{present}; only one of them may be there"
                    )
                given[present] = given.pop(former)
    return None


def _use_numbers(raw: dict[str, Any]) -> str | None:
    """Replace sizes and durations that have a unit by numbers. The name of a key says which of the two it takes.
    Returns the error for a text that is not of that kind."""
    for section in ("limits", "timings"):
        given = raw.get(section)
        for key, text in given.items() if isinstance(given, dict) else ():
            if not isinstance(text, str):
                continue
            if "_bytes" in key:
                number: float | None = parse_size(text.removesuffix("/s") if "_per_s" in key else text)
                allowed = 'a number of bytes, or a size such as "128 MiB"'
            elif key.endswith(("_s", "_s_min", "_s_max")) and "_per_s" not in key:
                number, allowed = (
                    parse_seconds(text.lower()),
                    'a number of seconds, or a duration such as "500ms" or "1h"',
                )
            else:
                number, allowed = None, "a number, without quotes"
            if number is None:
                return f"{section}.{key} is {text!r}; it must be {allowed}"
            raw[section][key] = number
    return None


def unknown_key(raw: dict[str, Any], struct: type[msgspec.Struct], where: str) -> str | None:
    """The error for the first key that the struct does not have, with the most similar key that it has."""
    fields = {field.name: field.type for field in msgspec.structs.fields(struct)}
    for key, value in raw.items():
        if key not in fields:
            import difflib  # each process would keep it in memory

            known = sorted(set(fields) - {"base"})
            near = difflib.get_close_matches(key, known, n=1)
            hint = f"did you mean {near[0]!r}?" if near else f"known are: {', '.join(known)}"
            return f"unknown key {where + key!r}; {hint}"
        inner = _struct_of(fields[key])
        items = value if isinstance(value, list) else [value]
        for item in items:
            if inner is not None and isinstance(item, dict):
                found = unknown_key(item, inner, f"{where}{key}.")
                if found is not None:
                    return found
    return None


def _struct_of(hint: Any) -> type[msgspec.Struct] | None:
    """The struct in a field's type: the type itself, or one inside a union or a container."""
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return hint
    return next(filter(None, map(_struct_of, getattr(hint, "__args__", ()))), None)


def dump(config: Config) -> str:
    """The configuration as TOML that `load` reads back. The sections `s3`, `audit`, `outbound`, `metrics`, `limits`
    and `timings` omit values that equal their defaults."""
    values = msgspec.to_builtins(config)
    del values["base"]
    return dump_values(values)


def dump_values(values: dict[str, Any]) -> str:
    """As `dump`, for the values of a file."""
    lines = ["# Bootstrap configuration of a Trilith cluster, created by `trilith init`.", ""]
    tables: list[str] = []
    for name, value in values.items():
        if sections := sections_of(value):
            tables += [dump_section(name, one, is_repeated=one is not value) for one in sections if one]
        elif value not in ((), []) and (value or name not in ("coded", "compress")):  # earlier releases refuse these
            lines.append(f"{name} = {toml_value(value)}")
    return "\n".join([*lines, "", *tables])


def sections_of(value: Any) -> list[dict[str, Any]]:
    """The sections in which a top-level value is written; none for a plain value."""
    return [one for one in (value if isinstance(value, list | tuple) else [value]) if isinstance(one, dict)]


def dump_section(name: str, values: dict[str, Any], *, is_repeated: bool) -> str:
    """The section `[name]`, or one of the sections `[[name]]`."""
    header = f"[[{name}]]\n" if is_repeated else f"[{name}]\n"
    return header + "".join(f"{key} = {toml_value(value)}\n" for key, value in values.items())


def toml_value(value: Any) -> str:
    """A value as TOML on one line."""
    if isinstance(value, dict):
        keys = {name: name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else toml_value(name) for name in value}
        return "{" + ", ".join(f"{keys[name]} = {toml_value(one)}" for name, one in value.items()) + "}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(toml_value, value))}]"
    if isinstance(value, float):
        return repr(value)  # TOML has inf, JSON has not
    # All other JSON values are valid TOML, except that TOML requires DEL to be escaped.
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
