"""Parses and formats the lines of `mc admin config`, such as `notify_webhook:shop endpoint=http://hook`. Does no I/O.

The key `key` of the section `subsystem:id` is equivalent to the variable `MINIO_SUBSYSTEM_KEY_id`. The cluster stores
only variables (`api.operator.minio.config.stored`). Source of the keys: `mc admin config export` of MinIO 2025-01.
"""

import re
from collections.abc import Mapping

from api.operator.minio.config.variables import PREFIX
from cluster.errors import Refused

type Sections = dict[str, dict[str, str]]

_QUEUE = "enable queue_dir queue_limit"
_WEBHOOK = "enable endpoint auth_token client_cert client_key"
_LOG = f"{_WEBHOOK} proxy batch_size queue_size queue_dir max_retry retry_interval http_timeout"
_KAFKA = """brokers topic sasl sasl_username sasl_password sasl_mechanism tls tls_skip_verify tls_client_auth
    client_tls_cert client_tls_key version"""
_KEYS = {
    "api": """requests_max requests_deadline cluster_deadline cors_allow_origin remote_transport_deadline list_quorum
        replication_priority replication_max_workers replication_max_lrg_workers transition_workers odirect
        stale_uploads_cleanup_interval stale_uploads_expiry delete_cleanup_interval gzip_objects root_access sync_events
        object_max_versions""",
    "audit_kafka": f"enable {_KAFKA} queue_size queue_dir",
    "audit_webhook": _LOG,
    "batch": "replication_workers_wait keyrotation_workers_wait expiration_workers_wait",
    "browser": "csp_policy hsts_seconds hsts_include_subdomains hsts_preload referrer_policy",
    "callhome": "enable frequency",
    "compression": "enable allow_encryption extensions mime_types",
    "drive": "max_timeout",
    "etcd": "endpoints path_prefix coredns_path client_cert client_cert_key",
    "heal": "bitrotscan max_sleep max_io drive_workers",
    "identity_ldap": """enable server_addr srv_record_name lookup_bind_dn lookup_bind_password user_dn_search_base_dn
        user_dn_search_filter user_dn_attributes group_search_base_dn group_search_filter tls_skip_verify
        server_insecure server_starttls""",
    "identity_openid": """enable config_url client_id client_secret display_name claim_name claim_prefix claim_userinfo
        role_policy redirect_uri redirect_uri_dynamic scopes vendor keycloak_realm keycloak_admin_url""",
    "identity_plugin": "url auth_token role_policy role_id",
    "identity_tls": "enable skip_verify",
    "ilm": "transition_workers expiration_workers",
    "lambda_webhook": _WEBHOOK,
    "logger_webhook": _LOG,
    "notify_amqp": f"""{_QUEUE} url exchange exchange_type routing_key mandatory durable no_wait internal auto_deleted
        delivery_mode publisher_confirms""",
    "notify_elasticsearch": f"{_QUEUE} url format index username password",
    "notify_kafka": f"{_QUEUE} {_KAFKA} batch_size batch_commit_timeout compression_codec compression_level",
    "notify_mqtt": f"{_QUEUE} broker topic username password qos keep_alive_interval reconnect_interval",
    "notify_mysql": f"{_QUEUE} format dsn_string table max_open_connections",
    "notify_nats": f"""{_QUEUE} address subject username password token user_credentials tls tls_skip_verify
        cert_authority client_cert client_key ping_interval jetstream streaming streaming_async streaming_cluster_id
        streaming_max_pub_acks_in_flight""",
    "notify_nsq": f"{_QUEUE} nsqd_address topic tls tls_skip_verify",
    "notify_postgres": f"{_QUEUE} format connection_string table max_open_connections",
    "notify_redis": f"{_QUEUE} format address key user password",
    "notify_webhook": f"{_WEBHOOK} queue_dir queue_limit",
    "policy_plugin": "url auth_token enable_http2",
    "region": "name",
    "scanner": "speed idle_speed delay max_wait cycle alert_excess_versions alert_excess_folders",
    "site": "name region",
    "storage_class": "standard rrs optimize inline_block",
    "subnet": "license api_key proxy",
}
KEYS = {subsystem: (*keys.split(), "comment") for subsystem, keys in _KEYS.items()}

MULTI_SECTION_PREFIXES = ("notify_", "audit_", "logger_", "lambda_", "identity_openid")
"""The name prefixes of the subsystems that can have several sections, each with its own id."""

_SECRET_KEY_PATTERN = re.compile(r".*(password|secret|token)|api_key|license|.*_string")
_URL_CREDENTIALS_PATTERN = re.compile(r"(?<=://)[^/]*@")
_PAIR = re.compile(r"""(?:^|\s)([a-z0-9_]+)=("[^"]*"(?!\S)|'[^']*'(?!\S))?""")
_DN_ATTRIBUTES = ("c", "cn", "dc", "l", "o", "ou", "st", "uid")


def parse_key_value_pairs(text: str) -> dict[str, str]:
    """Parse `key=value key="a value"` into a dictionary. Raises Refused (BadConfig) if the text is malformed.

    `mc` joins its arguments without quoting them, so a value extends up to the next key.
    """
    text = text.strip()
    starts = [found for found in _PAIR.finditer(text) if found[1] not in _DN_ATTRIBUTES]
    if not starts or starts[0].start() or not text.isprintable():
        raise Refused("BadConfig", "the settings must have the form KEY=VALUE KEY=VALUE, on one line")
    pairs = {}
    for found, end in zip(starts, [*(one.start() for one in starts[1:]), len(text)], strict=True):
        value = text[found.end(1) + 1 : end].strip()
        pairs[found[1]] = value[1:-1] if value == found[2] else value
    return pairs


def parse_config_lines(text: str) -> Sections:
    """Parse configuration lines into sections, skipping empty lines and comments. Raises Refused (BadConfig)."""
    found: Sections = {}
    for line in map(str.strip, text.splitlines()):
        if line and not line.startswith("#"):
            name, _, pairs = line.partition(" ")
            found.setdefault(name, {}).update(parse_key_value_pairs(pairs))
    return found


def format_config_line(name: str, pairs: Mapping[str, str]) -> str:
    """Format a section as a line that `parse_config_lines` can read back."""
    return " ".join([name, *(f'{key}="{value}"' if " " in value else f"{key}={value}" for key, value in pairs.items())])


def allowed_section_keys(name: str) -> tuple[str, ...]:
    """Return the keys that a section may have. Raises Refused (BadConfig) for an unknown subsystem or an invalid id."""
    subsystem, _, own = name.partition(":")
    if subsystem not in KEYS:
        raise Refused("BadConfig", f"there is no subsystem {subsystem[:80]!r}; the subsystems are: {', '.join(KEYS)}")
    if own not in ("", "_") and not (
        subsystem.startswith(MULTI_SECTION_PREFIXES) and re.fullmatch(r"[\w.-]{1,64}", own, re.ASCII)
    ):
        raise Refused("BadConfig", f"the subsystem {subsystem} cannot have the id {own[:80]!r}")
    return KEYS[subsystem]


def variable_name(name: str, key: str) -> str:
    """Return the name of the variable that is equivalent to a section's key. Raises Refused (BadConfig) for an unknown
    key."""
    subsystem, _, own = name.partition(":")
    if key not in (keys := allowed_section_keys(name)):
        raise Refused("BadConfig", f"{subsystem} has no key {key[:80]!r}; its keys are: {', '.join(keys)}")
    return f"{PREFIX}{subsystem}_{key}".upper() + ("" if own in ("", "_") else f"_{own}")


def section_to_variables(name: str, pairs: Mapping[str, str]) -> dict[str, str]:
    """Convert a section's keys and values to variables. As in MinIO, setting any key also enables the section.

    Raises Refused (BadConfig) for an unknown key.
    """
    enabled = {"enable": pairs.get("enable") or "on"} if "enable" in allowed_section_keys(name) else {}
    return {variable_name(name, key): value for key, value in {**pairs, **enabled}.items()}


def variables_to_sections(variables: Mapping[str, str]) -> Sections:
    """Convert variables to configuration sections. Variables that correspond to no key are ignored."""
    found: Sections = {}
    for subsystem, keys in KEYS.items():
        longest_first = "|".join(sorted(keys, key=len, reverse=True))
        pattern = f"{PREFIX}{subsystem}_({longest_first})(?:_(.+))?".upper()
        for variable, value in variables.items():
            if (match := re.fullmatch(pattern, variable)) and (
                not match[2] or subsystem.startswith(MULTI_SECTION_PREFIXES)
            ):
                found.setdefault(f"{subsystem}:{match[2]}" if match[2] else subsystem, {})[match[1].lower()] = value
    return found


def without_secrets(pairs: Mapping[str, str]) -> dict[str, str]:
    return {
        key: _URL_CREDENTIALS_PATTERN.sub("", value)
        for key, value in pairs.items()
        if not _SECRET_KEY_PATTERN.fullmatch(key)
    }
