"""The operator's polls of `/v1/problems` for brokers on virtual time, which have no HTTP port."""

import orjson

from strandline_broker.monitoring.problem_report import move_report, problem_report, verification_report


def problems_of(broker, path):
    """Return the document that the broker's HTTP port would serve."""
    source = (broker.config.broker_id, broker.problems, broker.view)
    document = problem_report(*source, broker.clock.now_ms()) | {"moves": move_report(broker.replicas)}
    if path.endswith("?verified"):
        document["verified"] = verification_report(*source)
    return orjson.loads(orjson.dumps(document))
