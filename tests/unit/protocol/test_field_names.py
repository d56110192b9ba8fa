"""Every field that the source reads or writes by name exists in kio's schemas.

A field that only some versions of a message have is read with a default, as in `getattr(body, "member_id", "")`. If kio
renames the field, such a read silently returns the default. `Struct.write` rejects a name that no version has, but only
when a request reaches that line. These tests therefore read the source.
"""

import ast
import importlib
import inspect
import pkgutil
from collections.abc import Iterable, Iterator
from types import ModuleType
from typing import NamedTuple

import pytest
from kio.schema.index import api_key_map, schema_name_map

from strandline_broker.api import handlers
from strandline_client.kafka.apis import VERSIONS
from strandline_protocol.apis import KAFKA_RANGES, ApiKey
from strandline_protocol.schema import Struct, struct_of

SERVED_VERSIONS = {api.key: range(api.min_version, api.max_version + 1) for api in KAFKA_RANGES}
CLIENT_VERSIONS = VERSIONS | {ApiKey.SASL_AUTHENTICATE: SERVED_VERSIONS[ApiKey.SASL_AUTHENTICATE]}

# A handler reads the request of its `KEY`. For all other modules, these tables list the APIs that must have each field.
REQUEST_READS = {
    "audited_changes": {
        "config_operation": "INCREMENTAL_ALTER_CONFIGS",
        "election_type": "ELECT_LEADERS",
        "member_id": "TXN_OFFSET_COMMIT",
        "members": "LEAVE_GROUP",
        "producer_id": "INIT_PRODUCER_ID",
        "reason": "LEAVE_GROUP",
        "topic_id": "OFFSET_COMMIT",
        "topics": "DELETE_TOPICS",
        "validate_only": "CREATE_TOPICS CREATE_PARTITIONS ALTER_CONFIGS INCREMENTAL_ALTER_CONFIGS UPDATE_FEATURES "
        "ALTER_CLIENT_QUOTAS",
    },
    "config_rows": {"include_documentation": "DESCRIBE_CONFIGS"},
    "configs": {"config_operation": "INCREMENTAL_ALTER_CONFIGS"},
    "groups": {"topic_id": "OFFSET_COMMIT OFFSET_FETCH CONSUMER_GROUP_HEARTBEAT"},
}
RESPONSE_READS = {
    "cluster": {
        "coordinators": "FIND_COORDINATOR",
        "key": "FIND_COORDINATOR",
        "throttle_time": "METADATA FETCH PRODUCE",
        "topic_id": "METADATA",
    },
    "connections": {"session_lifetime": "SASL_AUTHENTICATE"},
    "errors": {"error_message": "PRODUCE CREATE_TOPICS DESCRIBE_CONFIGS"},
    "requests.groups": {
        "group_state": "LIST_GROUPS",
        "group_type": "LIST_GROUPS",
        "groups": "OFFSET_FETCH",
        "lag": "DESCRIBE_SHARE_GROUP_OFFSETS",
    },
    "requests.records": {"topic": "FETCH"},
}
OTHER_KEYS = {"alter_partition_reassignments": {"op", "path", "value"}, "metadata": {"partition_count"}}
"""The keys of the handlers' dictionaries that are not fields of a response."""


class Field(NamedTuple):
    """A field that the source names."""

    name: str
    is_top_level: bool
    """Whether the field is read from a request's body itself. Otherwise it may belong to any nested structure."""


def reads_in(source: str) -> set[Field]:
    reads = set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(ast.Name("getattr"), [owner, ast.Constant(str(name)), _]) | ast.Call(
                ast.Name("hasattr"), [owner, ast.Constant(str(name))]
            ):
                reads.add(Field(name, ast.unparse(owner) in ("body", "request.body")))
            case ast.Call(ast.Attribute(attr="milliseconds"), [ast.Constant(str(name)), _]):
                reads.add(Field(name, is_top_level=True))
    return reads


def dictionary_keys_in(source: str) -> set[str]:
    dictionaries = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Dict))
    keys = (key.value for node in dictionaries for key in node.keys if isinstance(key, ast.Constant))
    return {key for key in keys if isinstance(key, str)}


def modules_of(package: str) -> dict[str, ModuleType]:
    """Return the modules by their names within the package."""
    entries = pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}.")
    return {entry.name.removeprefix(f"{package}."): importlib.import_module(entry.name) for entry in entries}


HANDLERS = {name: module for name, module in modules_of(handlers.__name__).items() if hasattr(module, "KEY")}


def nested_names(struct: Struct) -> Iterator[str]:
    for name in struct.names:
        yield name
        if nested := struct.struct_at(name):
            yield from nested_names(nested)


def exists(field: Field, key: ApiKey, versions: Iterable[int], *, is_request: bool) -> bool:
    messages = (struct_of(key, version, is_request=is_request) for version in versions)
    return any(
        field.name in (message.names if field.is_top_level else nested_names(message)) for message in messages
    )


def unknown_fields(reads: Iterable[Field], key: ApiKey) -> list[str]:
    return [read.name for read in reads if not exists(read, key, SERVED_VERSIONS[key], is_request=True)]


def test_a_handler_reads_only_fields_of_its_request():
    unknown = [
        (name, field)
        for name, module in HANDLERS.items()
        for field in unknown_fields(reads_in(inspect.getsource(module)), module.KEY)
    ]
    assert unknown == []


def test_a_handler_writes_only_fields_of_its_response():
    unknown = []
    for name, module in HANDLERS.items():
        versions = sorted(schema_name_map[api_key_map[module.KEY]], reverse=True)
        unknown += [
            (name, key)
            for key in dictionary_keys_in(inspect.getsource(module)) - OTHER_KEYS.get(name, set())
            if not exists(Field(key, is_top_level=False), module.KEY, versions, is_request=False)
        ]
    assert unknown == []


@pytest.mark.parametrize(
    ("package", "table", "versions", "is_request"),
    [
        ("strandline_broker.api", REQUEST_READS, SERVED_VERSIONS, True),
        ("strandline_client.kafka", RESPONSE_READS, CLIENT_VERSIONS, False),
    ],
    ids=["broker", "client"],
)
def test_shared_code_reads_only_fields_of_the_listed_apis(package, table, versions, is_request):
    unknown = []
    for name, module in modules_of(package).items():
        if module in HANDLERS.values():
            continue
        for read in reads_in(inspect.getsource(module)):
            apis = table.get(name, {}).get(read.name)
            assert apis, f"{module.__name__} reads {read.name!r}; list the APIs that have this field"
            unknown += [
                (name, read.name, api)
                for api in apis.split()
                if not exists(read, ApiKey[api], versions[ApiKey[api]], is_request=is_request)
            ]
    assert unknown == []


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ('getattr(body, "generation_id", -1)', "generation_id"),
        ('getattr(request.body, "committed_leader_epoch", -1)', "committed_leader_epoch"),
        ('hasattr(partition, "leader_epoch")', "leader_epoch"),
        ('request.milliseconds("timeout", 0)', "timeout"),
    ],
)
def test_a_renamed_or_misplaced_field_is_found(source, name):
    assert unknown_fields(reads_in(source), ApiKey.TXN_OFFSET_COMMIT) == [name]
