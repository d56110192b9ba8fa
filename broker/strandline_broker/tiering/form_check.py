"""Reports the forms of requests that the bucket's server gets wrong, once the bucket has passed the probe.

Tiering continues whatever the result, so this check cannot stop a cluster that works. A finding counts only if two
rounds in a row have it, because an outage or an administrator may disturb one round.
"""

import asyncio
import logging
import random
from typing import Final

from strandline_broker.problems import Kind, Problems
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.stores.request_forms import try_request_forms

logger = logging.getLogger(__name__)

ROUND_INTERVAL_S: Final = 60.0
_PROBLEM_KEY: Final = "forms"


async def check_request_forms(store: ObjectStore, problems: Problems, rng: random.Random) -> None:
    """Log the forms that fail with errors, and report wrong results for as long as they last."""
    first = await try_request_forms(store, rng)
    if not first.errors and not first.wrong_results:
        return
    await asyncio.sleep(ROUND_INTERVAL_S)
    second = await try_request_forms(store, rng)
    for form, message in second.errors.items():
        if form in first.errors:
            logger.warning(
                "the bucket fails %s, which brokers may need later; check its policy and its server: %s",
                form,
                message,
            )
    wrong_forms = [form for form in second.wrong_results if form in first.wrong_results]
    while wrong_forms:
        problems.report(
            Kind.BUCKET_OPERATION_FAILING,
            f"the bucket returns wrong results for {' and '.join(wrong_forms)}",
            key=_PROBLEM_KEY,
            next_step="Upgrade the bucket's server, or move the bucket to another one.",
        )
        await asyncio.sleep(ROUND_INTERVAL_S)
        latest = await try_request_forms(store, rng)
        wrong_forms = [form for form in wrong_forms if form not in latest.passed]
    problems.clear(Kind.BUCKET_OPERATION_FAILING, key=_PROBLEM_KEY)
