"""No limit of the network layer is missing from the manual. The page of fixed limits takes its values from the code."""

import inspect
import re
from dataclasses import fields

from docs.generators import limits

from strandline_broker.config.broker import BrokerConfig
from strandline_broker.net.limits import Limits

NO_BOUNDS = {
    "max_requests_per_burst": "how work is shared out",
    "send_quantum_bytes": "how work is shared out",
    "receive_buffer_bytes": "one buffer for all",
    "request_memory_cache_bytes": "buffers that are kept for the next request",
    "frame_min_bytes_per_s": "part of the rows about half-arrived requests",
    "half_close_timeout_ms": "time for the last answers of who has gone",
    "certificate_check_interval_ms": "an interval",
}


def test_every_network_limit_is_a_setting_or_has_a_row() -> None:
    named = set(re.findall(r"\bNETWORK\.(\w+)", inspect.getsource(limits)))
    settings = dict(re.findall(r"(\w+)=self\.(\w+)", inspect.getsource(BrokerConfig.net_limits)))
    missing = [
        field.name
        for field in fields(Limits)
        if field.name not in NO_BOUNDS
        and field.name not in named
        and settings.get(field.name) not in {setting.name for setting in fields(BrokerConfig)}
    ]
    assert not missing


def test_a_row_has_its_value_in_the_unit_of_its_constant() -> None:
    page = limits.pages()["limits.md"]
    assert "| size of an inter-broker request | 16 MiB |" in page
    assert "while that memory is exhausted | 10 s |" in page
    assert "| idle time of an HTTP connection | 60 s |" in page
    assert "| groups per broker | 100,000 |" in page
