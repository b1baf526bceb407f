"""Commands that run with a user's key."""

import os

from chaos.harness.local_cluster import LocalCluster


def as_user(cluster: LocalCluster, key: tuple[str, str], *arguments: str, operator: bool = False, code: int = 0) -> str:
    """Run a command with a user's key and check its exit code; returns its output and standard error."""
    keys = {**os.environ, "AWS_ACCESS_KEY_ID": key[0], "AWS_SECRET_ACCESS_KEY": key[1]}
    endpoint = cluster.access(operator=operator).endpoint
    done = cluster.command(*arguments, "--endpoint", endpoint, check=False, env=keys)
    assert done.returncode == code, (arguments, done)
    return done.stdout + done.stderr
