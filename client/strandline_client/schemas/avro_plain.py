"""Recognizes JSON that fastavro can write as it is, so that `Avro.encode` can skip its slow conversion.

`compile_test` turns a schema into a function that tests a result of `exact_json.loads_plain`. The test passes only if
the conversion would accept the value and change nothing. It fails for everything else, such as a missing field, a
logical type or a union with a choice of branches. A failure is therefore no error, and `avro` then decides.
"""

from collections.abc import Callable
from typing import Any, Final

Test = Callable[[Any], bool]

_SCALAR_TESTS: Final[dict[str, Test]] = {
    "null": lambda value: value is None,
    "boolean": lambda value: type(value) is bool,
    "int": lambda value: type(value) is int and -(2**31) <= value < 2**31,
    "long": lambda value: type(value) is int and -(2**63) <= value < 2**63,
    "double": lambda value: type(value) is float,
    "string": lambda value: type(value) is str,
}


def compile_test(root: Any, resolve: Callable[[Any], Any]) -> Test:
    """Return the test for a parsed type. `resolve` is `Avro.resolve`."""
    record_tests: dict[str, Test] = {}

    def test_for(reference: Any) -> Test:
        schema = resolve(reference)
        if isinstance(schema, list):
            return union_test([resolve(branch) for branch in schema])
        kind = schema["type"]
        if kind == "record":
            return record_test(schema)
        if kind == "array":
            test = test_for(schema["items"])
            return lambda value: type(value) is list and all(map(test, value))
        if kind == "map":
            test = test_for(schema["values"])
            return lambda value: type(value) is dict and all(map(test, value.values()))
        if kind == "enum":
            symbols = schema["symbols"]
            return lambda value: type(value) is str and value in symbols
        # A date or a time may be given as its number.
        if "logicalType" in schema and kind not in ("int", "long"):
            return _fail
        return _SCALAR_TESTS.get(kind, _fail)

    def union_test(branches: list[Any]) -> Test:
        others = [branch for branch in branches if branch["type"] != "null"]
        if len(others) != 1 or len(branches) != 2:
            return _fail
        (branch,) = others
        # An object may be a wrapper that names the branch, and fastavro has its own rules for objects in unions.
        if branch["type"] not in (*_SCALAR_TESTS, "enum"):
            return _SCALAR_TESTS["null"]
        test = test_for(branch)
        return lambda value: value is None or test(value)

    def record_test(schema: Any) -> Test:
        if schema["name"] in record_tests:
            return record_tests[schema["name"]]
        field_tests: dict[str, Test] = {}

        def test(value: Any) -> bool:
            if type(value) is not dict or len(value) != len(field_tests):
                return False
            for name, member in value.items():  # noqa: SIM110 - a generator takes twice as long
                if not field_tests.get(name, _fail)(member):
                    return False
            return True

        record_tests[schema["name"]] = test  # A field may refer to the record itself.
        for field in schema["fields"]:
            field_tests[field["name"]] = test_for(field["type"])
        return test

    return test_for(root)


def _fail(_value: Any) -> bool:
    return False
