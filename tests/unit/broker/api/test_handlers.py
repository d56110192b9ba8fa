import pytest

from strandline_broker.api import dispatch
from strandline_broker.api.served_apis import SERVED_APIS, HandlerKind
from strandline_protocol.apis import ApiKey


def test_every_cold_api_has_a_handler() -> None:
    for key in SERVED_APIS:
        if SERVED_APIS[key].kind is HandlerKind.COLD:
            assert callable(dispatch.cold_handler(key))
    with pytest.raises(KeyError):
        dispatch.cold_handler(ApiKey.PRODUCE)


def test_exactly_the_implemented_apis_are_advertised() -> None:
    registry = dispatch.build_registry()
    assert {entry.key for entry in registry.ranges} == set(SERVED_APIS)
