"""Starts the tasks that monitor the other layers and report their problems."""

from typing import TYPE_CHECKING

from strandline_broker.net.server import Server
from strandline_broker.server import certificate_watch, rack_watch
from strandline_broker.server.endpoints import Endpoints
from strandline_broker.server.problem_watch import ProblemWatch
from strandline_broker.server.scrub import VolumeScrub
from strandline_broker.server.stall_watch import StallWatch
from strandline_broker.server.volume import Volume

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.api.error_causes import ErrorCounts
    from strandline_broker.server.layers.base import Base
    from strandline_broker.server.layers.replicas import Replicas
    from strandline_broker.server.layers.serving import Serving
    from strandline_broker.server.layers.storage import Storage


def start_disk_checks(base: Base, storage: Storage, replicas: Replicas, volume: Volume) -> VolumeScrub:
    """Start the tasks that detect failed writes, a stalled disk and damaged data, and the task that repairs damage."""
    stall_watch = StallWatch(
        base.config,
        disk=base.disk,
        threads=base.disk_threads,
        flusher=storage.flusher,
        file_worker=storage.file_worker,
        logs=storage.logs,
        storage=storage.watch,
        manager=replicas.replication.manager,
        view=base.view,
    )
    scrub = VolumeScrub(
        base.config.log_scrub_interval_ms / 1000,
        disk=base.disk,
        volume=volume,
        logs=storage.logs,
        problems=base.problems,
        replicas=replicas.replication.replicas,
        threads=base.disk_threads,
        rng=base.rng,
    )
    for work in (
        storage.watch.run,
        stall_watch.run,
        replicas.repairs.run,
        scrub.run,
        replicas.inode_watch.run,
    ):
        base.tasks.keep(work)
    return scrub


def start_request_checks(
    base: Base,
    storage: Storage,
    replicas: Replicas,
    serving: Serving,
    endpoints: Endpoints,
    error_counts: Callable[[], ErrorCounts],
) -> None:
    """Start the tasks that detect failing or slow requests."""
    ProblemWatch(
        base.config.broker_id,
        base.problems,
        view=base.view,
        replicas=replicas.replication.replicas,
        fetchers=replicas.replication.fetchers,
        produce=serving.handlers.produce,
        fetch=serving.handlers.fetch,
        errors=error_counts,
        server=serving.server,
        outages=endpoints.authentication_outages,
        is_writable=lambda: storage.watch.health.writable,
        clock=base.clock,
    ).start(base.tasks)
    base.tasks.keep(serving.slowness.run)
    base.tasks.keep(serving.slowness.report_acknowledgements)


def start_certificate_check(
    base: Base, server: Server, endpoints: Endpoints
) -> certificate_watch.CertificateWatch:
    """Return the watch of certificates and CAs, which runs only if the broker has any."""
    config = base.config
    ca_paths = {
        certificate_watch.Use.BUCKET_CA: config.tiering_ca_file,
        certificate_watch.Use.TOKEN_ISSUER_CA: config.sasl_oauthbearer_ca_file,
    }
    watch = certificate_watch.CertificateWatch(
        server.loaded_certificates, ca_paths, base.problems, base.clock.now_ms, endpoints.advertised_hosts
    )
    if config.ssl_certificate_file or any(ca_paths.values()):
        base.tasks.every(certificate_watch.CHECK_INTERVAL_S, watch.check)
    return watch


def start_rack_check(base: Base) -> None:
    """Start the check of `rack_subnets`, if they are set."""
    if base.config.rack_subnets:
        watch = rack_watch.RackWatch(base.config.rack_subnets, base.view, base.problems)
        base.tasks.every(rack_watch.CHECK_INTERVAL_S, watch.check)
