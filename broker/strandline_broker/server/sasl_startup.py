"""Starts the SASL service of a broker's listeners, and connects it to the broker's tasks and connections."""

from typing import TYPE_CHECKING

from strandline_broker.net.metrics import CloseReason

if TYPE_CHECKING:
    import random

    from strandline_broker.api.authorization import Access
    from strandline_broker.authentication.sasl import SaslService
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.net.server import Server
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.threads import Threads
    from strandline_broker.tasks import Tasks
    from strandline_cluster.stores.store import ClusterStore
    from strandline_cluster.views.view import ClusterView


async def start_sasl(
    config: BrokerConfig,
    server: Server,
    *,
    store: ClusterStore,
    view: ClusterView,
    access: Access,
    tasks: Tasks,
    clock: Clock,
    rng: random.Random,
    threads: Threads,
) -> SaslService | None:
    """Load the credentials, and keep refreshing them on `tasks`. Return None if no listener uses SASL.

    Raises OSError with a message for the user if users cannot be loaded.
    """
    listeners = frozenset(
        listener.name for listener in config.resolve_listeners() if listener.sasl_mechanisms
    )
    if not listeners:
        return None
    from strandline_broker.authentication.sasl import USERS_CHECK_INTERVAL_S, SaslService

    sasl = await SaslService.open(
        config,
        store=store,
        view=view,
        on_removed=lambda users: _end_sessions(server, listeners, users),
        enforce_denials=access.enforce_denials,
        login_rejection=access.login_rejection,
        clock=clock,
        rng=rng,
        threads=threads,
    )
    tasks.every(USERS_CHECK_INTERVAL_S, sasl.check_users)
    tasks.keep(sasl.follow_cluster)
    if sasl.issuer is not None:
        tasks.every(sasl.issuer.interval_s, sasl.issuer.refresh)
    return sasl


def _end_sessions(server: Server, listeners: frozenset[str], users: frozenset[str]) -> None:
    """Close the connections on which one of the removed `users` has authenticated.

    `listeners` names the listeners that use SASL. On any other listener, the principal does not come from a SASL user.
    """
    for connection in server.connections:
        user = connection.principal.removeprefix("User:")
        if connection.listener.name in listeners and user in users:
            connection.close(f"user {user!r} was removed", CloseReason.USER_REMOVED)
