"""The end-to-end tests take their commands and samples from the docs. This notices a broken block without a cluster."""

import re
import shlex

import pytest
import yaml
from e2e import documented, outputs
from e2e.environment import ROOT


@pytest.mark.parametrize("name", documented.BLOCKS)
def test_the_page_has_each_tested_block(name):
    found = [shlex.split(command.replace("\\\n", "")) for command in documented.commands(name)]
    assert found
    assert {words[0] for words in found} <= {"kubectl", "helm", "strandline", "velero", "mc"}


def test_each_block_that_is_marked_as_tested_is_listed():
    text = "".join(page.read_text(encoding="utf-8") for page in (ROOT / "docs").rglob("*.md"))
    assert sorted(re.findall(r"<!-- tested: (\S+) -->", text)) == sorted(documented.BLOCKS)


@pytest.mark.parametrize("text", documented.SAMPLES)
def test_the_page_has_each_sample(text):
    assert isinstance(yaml.safe_load(documented.sample(text)), dict)


@pytest.mark.parametrize("name", outputs.PAGES)
def test_the_page_has_each_printed_part(name):
    assert "new output" in outputs.replaced(
        outputs.PAGES[name].read_text(encoding="utf-8"), name, "new output"
    )


def test_no_other_module_reads_the_docs():
    sources = (ROOT / "e2e").rglob("*.py")
    readers = {path.name for path in sources if re.search(r'/ f?"docs', path.read_text(encoding="utf-8"))}
    assert readers == {"documented.py", "outputs.py"}
