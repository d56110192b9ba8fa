"""Detects that the installed CRDs are older than the operator.

`helm upgrade` does not update CRDs, and the API server silently drops the fields that a CRD does not declare. A new
feature could therefore appear to be configured and have no effect. `CrdCheck` compares the schemas that the API server
serves with the CRDs that are packaged with the operator, at the operator's start and every minute. The kinds and fields
that the API server lacks are called *gaps*. Each Cluster's controller receives them, and
`controller.status.crd_problems` decides what to report.

The schemas come from `/openapi/v3`, which every authenticated client may read. The operator therefore needs no
permission for CustomResourceDefinitions.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from typing import Final

from strandline_cluster.model import API_VERSION, MALFORMED
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.validation.schema import definitions
from strandline_operator.controller.status.crd_gaps import CrdGaps, Schema, missing_fields
from strandline_operator.kubernetes.client import KubernetesClient

logger = logging.getLogger(__name__)

CHECK_INTERVAL_S: Final = 60.0


class CrdCheck:
    """Keeps `gaps` up to date while `run` is running. Call `check` once before any Cluster is reconciled."""

    def __init__(self, client: KubernetesClient) -> None:
        self.gaps = CrdGaps()
        self._client = client
        # Whether the last check failed. Only the first failure in a row is logged.
        self._is_unreadable = False
        # Wakes the callers of `follow`. When `gaps` changes, `check` sets this event and replaces it with a new one. Every
        # waiter thus wakes once, and none has to clear an event that the others share.
        self._changed = asyncio.Event()

    async def check(self) -> None:
        """Compare the schemas once, and log and publish a changed result. If they cannot be read, `gaps` stays as it is."""
        try:
            schemas = await self._client.served_schemas(API_VERSION)
            gaps = find_gaps(schemas, await self._client.served_resources(API_VERSION))
        except (ApiRejection, Unavailable, *MALFORMED) as error:
            if not self._is_unreadable:
                logger.warning("cannot check whether the installed CRDs are current; retrying: %s", error)
            self._is_unreadable = True
            return
        self._is_unreadable = False
        if gaps == self.gaps:
            return
        description = gaps.describe()
        if description:
            logger.warning("%s", description)
        else:
            logger.info("the installed CRDs are current")
        self.gaps = gaps
        self._changed.set()
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Repeat the check until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            await self.check()

    async def follow(self, report: Callable[[CrdGaps], None]) -> None:
        """Call `report` now and after every change, until cancelled."""
        while True:
            report(self.gaps)
            await self._changed.wait()


def find_gaps(schemas: Mapping[str, Schema], plurals: Collection[str]) -> CrdGaps:
    """Return what the API server lacks, given its schemas by kind and the plural names of its resources."""
    missing_kinds = []
    missing_fields_by_kind = {}
    for kind, definition in definitions().items():
        if definition.plural not in plurals:
            missing_kinds.append(kind)
            continue
        if kind not in schemas:
            continue  # The API server publishes a new CRD's schema with a delay.
        paths = tuple(missing_fields(definition.schema, schemas[kind]))
        if paths:
            missing_fields_by_kind[kind] = paths
    return CrdGaps(tuple(missing_kinds), missing_fields_by_kind)
