"""The endpoints and keys of a client, and how they are read from the environment and from the files of the AWS CLI."""

import json
import os
import re
from collections.abc import Callable
from copy import replace
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit
lazy from configparser import Error, RawConfigParser

from trilith._errors import Refused
from trilith._protocol.limits import MIB

_AWS_FILE_BYTES_MAX = 4 * MIB
_KEY = re.compile(r"[!-9;-~]+")  # printable ASCII except space and the colon, which separates key and secret
# This pattern is lenient, because root's secret key may be any MinIO password.
_SECRET = re.compile(r"(?! )[^\x00-\x1f\x7f\ud800-\udfff]+(?<! )")
KEY_VARIABLES = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_ENDPOINT_VARIABLES = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")
_KEY_ADVICE = (
    "`trilith user add NAME` on a host of the cluster creates a key, and `trilith key show-root` there "
    "prints the root key"
)


@dataclass(frozen=True)
class ConnectionSettings:
    """The connection settings of a client: an endpoint and its keys.

    `ca_file` replaces the system's CA certificates for HTTPS. `certificate` (DER) is the certificate of a local
    cluster, read from the cluster folder `directory`. If `certificate` is set, the client accepts only this
    certificate's key, whatever its host name. Unless `confirmed` is set, the client checks that the endpoint is Trilith
    before it sends the keys.
    """

    endpoint: str
    access_key: str
    secret_key: str
    ca_file: str | None = None
    certificate: bytes | None = None
    directory: Path | None = None
    confirmed: bool = True
    session_token: str = ""
    encryption: tuple[tuple[str, str], ...] = ()
    """The encryption headers that are sent with each request."""
    storage_class: str = ""
    """The storage class of the objects that the client writes."""
    fallbacks: tuple[str, ...] = ()
    """Additional endpoints of the same cluster, which are used while `endpoint` fails."""
    timeout_s: float | None = None
    """How long each connection may be silent. It overrides the argument of `HttpClient`."""
    attempts: int | None = None
    """How often each request is sent at most. It overrides the argument of `HttpClient`."""
    is_internal: bool = False
    """Whether the client is one of the host's own processes, which skip body encryption to avoid loading its
    library."""
    advice_if_unreachable: Callable[[], str] | None = field(default=None, compare=False)
    """Returns the advice that is added to the message if no endpoint accepts a connection."""
    ca_variable: str = field(default="", compare=False)
    """The environment variable that sets `ca_file`, for the advice about a certificate that is not trusted."""
    confirmed_endpoints: set[str] = field(default_factory=set, compare=False)
    """The endpoints that a client with these settings has confirmed, so that its other connections need not."""

    @property
    def endpoints(self) -> tuple[str, ...]:
        """All endpoints, in the order of preference."""
        return (self.endpoint, *self.fallbacks)

    def __repr__(self) -> str:
        return f"Access(endpoint={self.endpoint!r}, access_key={self.access_key!r})"


def endpoint_from_environment(*, must_exist: bool = True) -> tuple[str, str]:
    """Return the S3 endpoint that the environment specifies, or the empty string, and the name of its source.

    Raises Refused (NoProfile) if the AWS profile cannot be read and `must_exist` is set.
    """
    for source in _ENDPOINT_VARIABLES:
        if url := os.environ.get(source):
            return url, source
    try:
        return _read_aws_profile().get("endpoint_url", ""), "endpoint_url of AWS_PROFILE"
    except Refused:
        if must_exist:
            raise
        return "", ""


def require_endpoint(endpoint: str) -> str:
    """Validate an endpoint URL and return it without a trailing slash. Raises Refused (BadEndpoint) if it is
    invalid."""
    try:
        url = urlsplit(endpoint)
        port_is_good = url.port != 0
    except ValueError:
        url, port_is_good = urlsplit(""), False
    if url.scheme not in ("http", "https") or not url.hostname or not port_is_good:
        raise Refused("BadEndpoint", f"endpoint {endpoint!r} is not http://HOST:PORT or https://HOST:PORT")
    if url.username is not None or url.path not in ("", "/") or url.query or url.fragment:
        raise Refused("BadEndpoint", "an endpoint must have the form http(s)://HOST:PORT, with no user, path or query")
    return endpoint.rstrip("/")


def require_endpoints(text: str) -> list[str]:
    """Validate and split a comma-separated list of endpoints. Raises Refused (BadEndpoint) if it is invalid."""
    endpoints = [*dict.fromkeys(require_endpoint(one.strip()) for one in text.split(","))]
    # A failover from HTTPS to HTTP would send the keys in clear text.
    if len({urlsplit(one).scheme for one in endpoints}) > 1:
        raise Refused("BadEndpoint", "all endpoints must begin with https://, or all with http://")
    return endpoints


def settings_with_environment_keys(endpoint: str, source: str) -> ConnectionSettings:
    """Return the settings for one or several endpoints, with the keys from the environment.

    `source` says where the endpoint came from, for messages. An AWS profile is used only if AWS_PROFILE selects it,
    because the default profile seldom has the keys of this store.
    """
    endpoint, *fallbacks = require_endpoints(endpoint)
    values = {name: os.environ.get(name, "") for name in KEY_VARIABLES}
    profile: dict[str, str] = {}
    if not any(values.values()):
        profile = _read_aws_profile()
        values = {name: profile.get(name.lower(), "") for name in KEY_VARIABLES}
    missing = [name for name, value in values.items() if not value]
    if missing:
        also = " (nor in the profile of AWS_PROFILE)" if profile else ""
        raise Refused(
            "NoKeys",
            f"{source} needs the keys in the environment; not set: {', '.join(missing)}{also}; {_KEY_ADVICE}",
        )
    ca_file = os.environ.get("AWS_CA_BUNDLE") or profile.get("ca_bundle") or None
    access_key, secret_key = values.values()
    token = profile.get("aws_session_token", "") if profile else os.environ.get("AWS_SESSION_TOKEN", "")
    if not (access_key.startswith("ASIA") and token.isascii() and token.isprintable()):
        token = ""  # the session token in the environment belongs to other credentials, so ignore it
    access = ConnectionSettings(endpoint, access_key, secret_key, ca_file, session_token=token, fallbacks=(*fallbacks,))
    return validate_keys(replace(access, ca_variable="AWS_CA_BUNDLE"), " or ".join(KEY_VARIABLES))


def _read_aws_profile() -> dict[str, str]:
    """Return the settings of the profile AWS_PROFILE from the AWS CLI's files. Empty if that variable is not set.

    Raises Refused (NoProfile) if a file is invalid or the profile does not exist.
    """
    name = os.environ.get("AWS_PROFILE")
    if not name:
        return {}
    found: dict[str, str] = {}
    files = {
        os.environ.get("AWS_CONFIG_FILE") or "~/.aws/config": "default" if name == "default" else f"profile {name}",
        # the credentials file takes precedence, as in the AWS CLI
        os.environ.get("AWS_SHARED_CREDENTIALS_FILE") or "~/.aws/credentials": name,
    }
    for file, section in files.items():
        parser = RawConfigParser(default_section="")
        try:
            with open(os.path.expanduser(file), "rb") as opened:
                raw = opened.read(_AWS_FILE_BYTES_MAX)
            parser.read_string(raw.decode(json.detect_encoding(raw)))  # PowerShell saves UTF-16
        except (
            Error,
            UnicodeDecodeError,
        ) as error:  # do not show the parser's error text, which may quote a secret key
            raise Refused("NoProfile", f"{file} is not a valid AWS profile file ({type(error).__name__})") from None
        except OSError:  # either of the two AWS profile files may be missing
            continue
        if parser.has_section(section):
            found |= parser[section]
    if not found:
        raise Refused("NoProfile", f"there is no profile {name!r} (AWS_PROFILE) in {' or '.join(files)}")
    return found


def validate_keys(access: ConnectionSettings, source: str) -> ConnectionSettings:
    """Check that the keys can be sent in a request, and return `access`.

    Raises Refused (NoKeys) otherwise, with their `source` in the message.
    """
    if not _KEY.fullmatch(access.access_key) or not _SECRET.fullmatch(access.secret_key):
        raise Refused(
            "NoKeys", f"{source} has characters that are not allowed in a key (perhaps a space or a line break)"
        )
    return access
