"""The variables that protect something in MinIO. A server that does not obey one of them must not run without it."""

import re

from api.operator.minio.config.variables import PREFIX, Variables, parse_switch
from cluster.errors import Refused

_GUARDS = {
    r"KMS_(KES_ENDPOINT|VAULT_ENDPOINT|SERVER)": (
        "Trilith does not use this key server, and `trilith kms add` uses Vault. Only a running MinIO can read the "
        "objects under its keys, so copy those by `trilith import s3`"
    ),
    r"(POLICY_PLUGIN|POLICY_OPA|IAM_OPA)_URL": "Trilith decides by its own policies, and calls no other service",
    r"AUDIT_(KAFKA_ENABLE|LOGGER_HTTP_ENDPOINT).*": "the audit log goes to files, and to MINIO_AUDIT_WEBHOOK_ENDPOINT",
    r"BROWSER_HSTS_SECONDS": "the console sends no Strict-Transport-Security; let a proxy add that header",
    r"IDENTITY_OPENID_KEYCLOAK_ADMIN_URL.*": "a user who is removed in Keycloak keeps sessions and access keys here",
    r"INTERFACE": "Trilith listens by address; give the address of that interface with --address",
    r"ROOT(DRIVE|DISK)_THRESHOLD_SIZE": "Trilith does not recognize an unmounted drive by its size",
    r"WORM": "objects can be overwritten, unless their bucket has object lock",
    r"ETCD_ENDPOINTS": "Trilith keeps its users itself, so changes in etcd would not reach them",
    r"DISTRIBUTED_MODE_ENABLED": "each server would have other objects; `trilith autojoin` forms a cluster of hosts",
}
"""Why a variable cannot be obeyed, by the pattern of its name."""


def unobeyed(variables: Variables) -> dict[str, str]:
    """The protecting variables that nobody has read, each with the reason."""
    found = {}
    for name in variables.unused:
        for pattern, reason in _GUARDS.items():
            if re.fullmatch(PREFIX + pattern, name) and parse_switch(variables.text(name[len(PREFIX) :])) is not False:
                found[name] = reason
    if variables.switch("API_ROOT_ACCESS") is False:
        found[f"{PREFIX}API_ROOT_ACCESS"] = "the root key always works; `trilith key rotate-root` ends its password"
    return found


def refuse_unobeyed(variables: Variables) -> None:
    """Raises Refused (BadConfig) if there is such a variable."""
    if found := unobeyed(variables):
        lines = (f"{name} cannot be obeyed: {reason}. Remove it to run without it" for name, reason in found.items())
        raise Refused("BadConfig", "\n".join(lines))


def given_parity(variables: Variables) -> int:
    """How many lost drives objects must survive. Raises Refused (BadConfig)."""
    if found := re.fullmatch(r"EC:([0-9]{1,2})", text := variables.text("STORAGE_CLASS_STANDARD") or "EC:0"):
        return int(found[1])
    raise Refused("BadConfig", f"{PREFIX}STORAGE_CLASS_STANDARD is {text!r}; it must be like EC:2")


def refuse_less_parity(parity: int, copies: int, coded: str) -> None:
    """Raises Refused (BadConfig) if new buckets with these settings survive the loss of fewer drives."""
    if parity > (survived := int(coded.partition("+")[2]) if "+" in coded else copies - 1):
        raise Refused(
            "BadConfig",
            f"the storage class EC:{parity} cannot be obeyed: new buckets have the redundancy of EC:{survived}. "
            f"Lower {PREFIX}STORAGE_CLASS_STANDARD, or run `trilith settings set coded=K+{parity}`",
        )
