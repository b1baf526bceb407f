"""The shared settings with their secrets redacted, for `trilith settings list` and the console. Does no I/O."""

import re
from typing import Any
from urllib.parse import urlsplit

from cluster.config import Config
from cluster.local.settings import setting_keys, setting_value

HIDDEN = "[hidden]"

_PASSWORD = re.compile(r"(?<=://)([^/:@]*):[^/]*@")


def redact_settings(config: Config, *, with_defaults: bool) -> dict[str, Any]:
    """Return the shared settings by key, with secrets redacted. Default values are included only `with_defaults`."""
    defaults = Config(format=1, cluster_id="")
    values = {key: setting_value(config, key) for key in setting_keys(config)}
    shown = {key: value for key, value in values.items() if with_defaults or value != setting_value(defaults, key)}
    for key in shown.keys() & {"audit.webhook", "outbound.proxy"}:
        shown[key] = _PASSWORD.sub(rf"\1:{HIDDEN}@", shown[key])
    if url := shown.get("alerts.webhook"):  # the webhook URLs of chat services have a secret in the path
        shown["alerts.webhook"] = f"{urlsplit(url).scheme}://{urlsplit(url).netloc.rpartition('@')[2]}/{HIDDEN}"
    if shown.get("ldap.bind_password"):
        shown["ldap.bind_password"] = HIDDEN
    for issuer in shown.get("oidc", ()):
        issuer.update(dict.fromkeys(issuer.keys() & {"client_secret"}, HIDDEN))
    return shown
