"""Requests the client history of brokers, as `strandline clients` does."""

from typing import Any

from strandline_broker.clients.report import CLIENTS_KEY, TOPIC_KEY_PREFIX, BrokerReport, decode_report
from strandline_client.kafka.requests.configs import Resource
from strandline_protocol.apis import ApiKey

REPORT_V = 4


def report_request(broker_id: int, *topics: str) -> dict[str, Any]:
    """Return the body of the DescribeConfigs request."""
    keys = [CLIENTS_KEY, *(TOPIC_KEY_PREFIX + name for name in topics)]
    resource = {"resource_type": Resource.BROKER, "resource_name": str(broker_id), "configuration_keys": keys}
    return {"resources": [resource], "include_synonyms": False, "include_documentation": False}


def report_in(response: Any) -> BrokerReport:
    """Return the report in a response."""
    (result,) = response.results
    report = decode_report({entry.name: entry.value for entry in result.configs})
    assert report is not None, result
    return report


async def ask_report(client: Any, broker_id: int = 0, *topics: str) -> BrokerReport:
    """Return the report of the broker to which `client` is connected."""
    return report_in(await client.ask(ApiKey.DESCRIBE_CONFIGS, REPORT_V, report_request(broker_id, *topics)))
