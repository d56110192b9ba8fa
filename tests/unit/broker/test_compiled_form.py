"""The list of hot modules, the report of the form, and the build's check of mypyc's output."""

import importlib

import pytest

from strandline_broker.compiled.build import CompileError, reject_stale_narrowing
from strandline_broker.compiled.form import FORM, HOT_MODULES
from strandline_broker.config.broker import from_environment


def test_the_reported_form_is_the_imported_one():
    is_source = {importlib.import_module(name).__file__.endswith(".py") for name in HOT_MODULES}
    assert is_source == {FORM == "uncompiled"}


def test_the_variable_of_the_build_is_no_broker_setting():
    assert from_environment({"STRANDLINE_COMPILE": "1"}) == {}


@pytest.mark.parametrize(
    "body",
    [
        "r9 = self.error\n r10 = unbox(None, r9)",
        "r9 = borrow self._time\n if is_error(r9) goto L13 else goto L5\nL5:\n r10 = unbox(None, r9)",
        "r1 = raise RuntimeError('Reached allegedly unreachable code!')",
    ],
)
def test_a_narrowed_field_fails_the_build(body):
    call = "\ndef Log.close(self):\n r1 = self.file\n r2 = PyObject_VectorcallMethod(r0, r1)\n r3 = unbox(None, r2)\n"
    reject_stale_narrowing(call)
    with pytest.raises(CompileError, match=r"^Log\.run reads a field"):
        reject_stale_narrowing(f"{call}\ndef Log.run(self):\n {body}\n")
