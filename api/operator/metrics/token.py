"""The token with which Prometheus reads the metrics of all hosts.

The token is derived from the cluster key, which each host with an API has, and does not reveal that key. An API process
accepts the token of every key in its key file. So scrapes keep working while the cluster key is replaced, until the
previous key is removed.
"""

from blake3 import blake3

from cluster.config import Config
from cluster.identity import read_cluster_keys

PREFIX = "cluster-"
"""The prefix of a token that is derived from the cluster key.

A token without this prefix was set by an administrator or is random, and must never be overwritten.
"""

_CONTEXT = "trilith 2026 metrics token v1"


def derive_metrics_tokens(config: Config) -> list[str]:
    """Derive a metrics token from each cluster key, starting with the current key. Blocks; call it in a thread.

    Raises Refused (NoClusterKey) if the key file cannot be read.
    """
    keys = read_cluster_keys(config.path(config.identity.cluster_key))
    return [PREFIX + blake3(key, derive_key_context=_CONTEXT).hexdigest() for key in keys.all]
