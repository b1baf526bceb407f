"""Detects MinIO variables that request a protection or a feature which Trilith does not implement.

No server starts without a requested protection. A missing feature prevents only the creation of an empty server, so
that existing data stays accessible.

Variables that only tune MinIO are accepted without validation, so that an init job does not fail on them. Trilith paces
its own background work, commits each event with its change, publishes only to an AMQP exchange that exists, compresses
whatever becomes smaller, and stores every object with its bucket's redundancy.
"""

import re
from collections.abc import Mapping

from api.operator.minio.config.variables import PREFIX, MinioVariables, parse_on_off_value
from cluster.errors import Refused

_UNSUPPORTED_PROTECTIONS = {
    r"KMS_(KES_ENDPOINT|VAULT_ENDPOINT|SERVER)": (
        "Trilith does not support this key server; `trilith kms add` supports Vault. "
        "Only a running MinIO can read the objects under this server's keys, so copy them with `trilith import s3`"
    ),
    r"(POLICY_PLUGIN|POLICY_OPA|IAM_OPA)_URL": (
        "Trilith authorizes requests with its own policies, and calls no external policy service"
    ),
    r"AUDIT_(KAFKA_ENABLE|LOGGER_HTTP_ENDPOINT).*": (
        "Trilith writes the audit log only to files and to MINIO_AUDIT_WEBHOOK_ENDPOINT"
    ),
    r"BROWSER_HSTS_SECONDS": "the console does not send Strict-Transport-Security; let a reverse proxy add that header",
    r"IDENTITY_OPENID_KEYCLOAK_ADMIN_URL.*": (
        "a user who is removed in Keycloak would keep their sessions and access keys in Trilith"
    ),
    r"INTERFACE": "Trilith binds to an address, not an interface; pass the address of that interface with --address",
    r"ROOT(DRIVE|DISK)_THRESHOLD_SIZE": "Trilith does not recognize an unmounted drive by its size",
    r"WORM": "in Trilith, objects can be overwritten unless their bucket has object lock",
    r"ETCD_ENDPOINTS": "Trilith stores its users in its own metadata, so changes in etcd would have no effect",
    r"DISTRIBUTED_MODE_ENABLED": (
        "each server would store different objects; use `trilith autojoin` to form a cluster of several hosts"
    ),
}
"""The reason why Trilith cannot honor a variable, keyed by a regex for the variable's name."""

_UNSUPPORTED_FEATURES = {
    r"NOTIFY_(ELASTICSEARCH|MQTT|MYSQL|NSQ|POSTGRES)_ENABLE.*": (
        "Trilith sends events only to webhooks, Kafka, NATS, AMQP and Redis"
    ),
    r"NOTIFY_[A-Z]+_TLS_SKIP_VERIFY.*": "Trilith always verifies a broker's certificate; put its CA into certs/CAs",
    r"LAMBDA_WEBHOOK_ENABLE.*": "Trilith does not transform objects",
    r"LOGGER_WEBHOOK_ENABLE.*": "Trilith does not send its log to a webhook; the setting alerts.webhook sends alerts",
    r"IDENTITY_(TLS_ENABLE|PLUGIN_URL)": "users can sign in only with access keys, LDAP and OpenID Connect",
    r"IDENTITY_LDAP_SRV_RECORD_NAME": "Trilith does not look up LDAP servers in DNS; list them in ldap.urls",
    r"IDENTITY_LDAP_USER_DN_ATTRIBUTES": "Trilith does not copy LDAP attributes into sessions",
    r"STS_DURATION": "clients choose the duration of a session; for the console, set MINIO_BROWSER_SESSION_DURATION",
    r"API_OBJECT_MAX_VERSIONS": "Trilith does not limit the versions of a key; a lifecycle rule can delete old ones",
    r"API_GZIP_OBJECTS": "Trilith does not compress responses; let a reverse proxy do that",
    r"API_SELECT_PARQUET": "Trilith does not support S3 Select",
    r"BROWSER_(CSP|CONTENT_SECURITY|REFERRER)_POLICY": "the console sends its own strict policy",
    r"CALLHOME_ENABLE": "Trilith sends no diagnostics to a vendor",
}
"""The same for features that protect nothing."""

_MINIO_DEFAULT = re.compile(
    r"9223372036854775807|strict-origin-when-cross-origin"
    r"|default-src 'self' 'unsafe-eval' 'unsafe-inline';( +(script|connect)-src 'self' https://unpkg\.com;)*"
)
"""Matches the defaults of these features other than `off`. MinIO's `mc admin config export` includes them."""


def describe_unsupported_features(variables: Mapping[str, str]) -> list[str]:
    """Return a message for each of these variables that requests a feature which Trilith does not provide."""
    return [
        f"{name} cannot be honored: {reason}"
        for name, value in sorted(variables.items())
        for pattern, reason in _UNSUPPORTED_FEATURES.items()
        if re.fullmatch(PREFIX + pattern, name)
        and parse_on_off_value(value) is not False
        and not _MINIO_DEFAULT.fullmatch(value)
    ]


def find_unsupported_protections(variables: MinioVariables) -> dict[str, str]:
    """Return the variables that request a protection which Trilith does not provide, each with the reason."""
    found = {}
    for name in variables.unused_variable_names:
        for pattern, reason in _UNSUPPORTED_PROTECTIONS.items():
            if (
                re.fullmatch(PREFIX + pattern, name)
                and parse_on_off_value(variables.get_text(name[len(PREFIX) :])) is not False
            ):
                found[name] = reason
    if variables.get_bool("API_ROOT_ACCESS") is False:
        found[f"{PREFIX}API_ROOT_ACCESS"] = (
            "the root key cannot be disabled; `trilith key rotate-root` replaces its password"
        )
    return found


def refuse_unsupported_protections(variables: MinioVariables) -> None:
    """Check that no variable requests a protection that Trilith does not provide. Raises Refused (BadConfig)
    otherwise."""
    if found := find_unsupported_protections(variables):
        lines = (
            f"{name} cannot be honored: {reason}. Remove the variable to run without this feature"
            for name, reason in found.items()
        )
        raise Refused("BadConfig", "\n".join(lines))


def requested_parity(variables: MinioVariables) -> int:
    """Return the parity in MINIO_STORAGE_CLASS_STANDARD, which is how many lost drives objects must survive.

    Raises Refused (BadConfig) if the value is malformed.
    """
    if found := re.fullmatch(r"EC:([0-9]{1,2})", text := variables.get_text("STORAGE_CLASS_STANDARD") or "EC:0"):
        return int(found[1])
    raise Refused("BadConfig", f"{PREFIX}STORAGE_CLASS_STANDARD is {text!r}; it must have the form EC:2")


def check_redundancy_meets_parity(parity: int, copies: int, coded: str) -> None:
    """Check that new buckets with these settings survive the loss of `parity` drives. Raises Refused (BadConfig)
    otherwise."""
    if parity > (survived := int(coded.partition("+")[2]) if "+" in coded else copies - 1):
        raise Refused(
            "BadConfig",
            f"the storage class EC:{parity} cannot be honored: new buckets have the redundancy of EC:{survived}. "
            f"Lower {PREFIX}STORAGE_CLASS_STANDARD, or run `trilith settings set coded=K+{parity}`",
        )
