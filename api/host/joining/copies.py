"""Raises a `trilith server` cluster to three replicas of each chunk when it grows to three hosts.

A server keeps as many replicas as it has folders, so its low number of replicas was not a deliberate choice. In any
other cluster the operator has chosen the number, so it is kept. A bucket whose number of replicas was set explicitly
keeps that number too.
"""

from copy import replace

from api.client.terminal import print_message
from api.core.data.coding.bucket_schemes import buckets_by_scheme, has_owner_chosen_scheme
from api.host.restarts import RestartWaiter
from api.host.session import run_with_admin
from api.host.sharing import ChangePublisher
from api.operator.admin.action import Admin
from api.steward.host_sync.items import SETTING_PREFIX
from cluster.config import Config
from cluster.errors import TrilithError, suppress_refused
from cluster.local.first_layout import was_created_by_server_command
from cluster.local.server_layout import COPIES, change_layout, should_grow_to_three_copies
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.model import Replicated

MANUAL_COPIES_ADVICE = "run `trilith settings set copies=3`, and `trilith bucket set NAME --copies 3` for each bucket"


def should_raise_copies(config: Config) -> bool:
    """Return whether the cluster's default number of replicas is raised to three when its third host joins."""
    return config.copies < COPIES and was_created_by_server_command(config)


def finish_interrupted_growth(config: Config, hosts: int) -> bool:
    """Run `raise_to_three_copies` if the third host of a server has joined without it, and return whether it had to.
    `hosts` is the current number of hosts."""
    if is_due := should_grow_to_three_copies(config) and hosts >= COPIES:
        print_message("three hosts have joined already; finishing the interrupted `trilith host add`")
        raise_to_three_copies(config)
    return is_due


def raise_to_three_copies(config: Config) -> None:
    """Raise the default number of copies to three, and also each bucket that uses the previous default.

    Raises TrilithError if the cluster cannot be changed.
    """

    async def change_buckets(admin: Admin) -> None:
        for name in (await buckets_by_scheme(admin.meta)).get(Replicated(config.copies), ()):
            if not await has_owner_chosen_scheme(admin.meta, name):
                with suppress_refused("NoSuchBucket"):
                    await admin.meta.commit(SetScheme(bucket=name, scheme=Replicated(COPIES)))

    try:
        sharing, restarts = ChangePublisher(config), RestartWaiter(config)
        sharing.publish({f"{SETTING_PREFIX}copies": str(COPIES).encode()})
        try:
            # Until the API processes have restarted, a new bucket may get the previous default number of replicas.
            sharing.finish(restarts)
        finally:
            run_with_admin(config, change_buckets, quiet=True)
    except TrilithError:
        print_message(f"the hosts have joined, but some buckets may lack three copies: {MANUAL_COPIES_ADVICE}")
        raise
    # Stop treating the number of replicas as automatically chosen, so that the cluster status does not warn when the
    # operator changes it later.
    if config.is_server:
        change_layout(config, lambda layout: replace(layout, automatic=()))
    print_message("the buckets keep three copies from now on; existing objects are copied in the background")
