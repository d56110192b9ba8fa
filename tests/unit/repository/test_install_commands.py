"""The end-to-end tests take their commands from the docs. This notices a broken block without a cluster."""

from __future__ import annotations

import shlex

import pytest
from e2e import documented


@pytest.mark.parametrize("name", documented.BLOCKS)
def test_the_page_has_each_tested_block(name):
    found = [shlex.split(command.replace("\\\n", "")) for command in documented.commands(name)]
    assert found
    assert {words[0] for words in found} <= {"kubectl", "helm"}
