"""Each rule of `python -m tests.lint` reports a violation and accepts the nearest valid case."""

import pytest
from docs.generate import generated_pages
from tests.lint import citation_rules, kubectl_rules, manual_size, page_rules, source_rules, tier_rules
from tests.lint.repository import Repository

PACKAGE = "broker/strandline_broker"


@pytest.fixture
def check(tmp_path):
    """Write files and return the places that a rule reports, as `path:line`."""

    def run(rule, files):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text, encoding="utf-8")
        return [f"{finding.path}:{finding.line}" for finding in sorted(rule(Repository(tmp_path)))]

    return run


def test_loose_modules(check):
    files = {"operator/__init__.py": "", "operator/strandline_operator/__init__.py": ""}
    assert check(source_rules.loose_modules, files) == ["operator/__init__.py:1"]


def test_banned_words(check):
    text = "mastery = 1\ntry: pass\nexcept NotImplementedError: pass\n# TODO\n"
    assert check(source_rules.banned_words, {"tests/a.py": text}) == ["tests/a.py:4"]


def test_redefined_terms(check):
    files = {
        "docs/design.md": "| page | terms |\n|---|---|\n| A | write-back, view |\n| B | share state |\n\n| C | round |\n",
        f"{PACKAGE}/a.py": "A view, a *round*, a *saved view*, **Views**, f(*view)\n*Views*\n*share\n  state*\n",
    }
    assert check(source_rules.redefined_terms, files) == [f"{PACKAGE}/a.py:2", f"{PACKAGE}/a.py:3"]


def test_private_members(check):
    folder = "cli/strandline_cli/client/admin"
    text = "self._client.close()\nrow._replace(a=KafkaError._SSL)\nself._client._manager\n"
    files = {f"{folder}/a.py": text}
    assert check(source_rules.private_members, files) == [f"{folder}/a.py:3"]


def test_tls_contexts(check):
    files = dict.fromkeys(
        (f"{PACKAGE}/a.py", "cluster/strandline_cluster/network/tls.py"), "ssl.create_default_context()\n"
    )
    assert check(source_rules.tls_contexts, files) == [f"{PACKAGE}/a.py:1"]


def test_repeated_requests(check):
    files = {
        "cli/strandline_cli/a.py": "cluster.send(ApiKey.FETCH, body)\n",
        "cli/strandline_cli/b.py": "ApiKey.FETCH\nadmin.send(ApiKey.PRODUCE)\nadmin.send_once(ApiKey.FETCH)\n",
    }
    assert check(source_rules.repeated_requests, files) == ["cli/strandline_cli/b.py:3"]


def test_admin_calls_in_commands(check):
    paths = ("cli/strandline_cli/commands/a.py", "cli/strandline_cli/client/a.py")
    files = dict.fromkeys(paths, "all_topics(admin)\ntarget.admin().list_topics()\n")
    assert check(source_rules.admin_calls_in_commands, files) == [f"{paths[0]}:2"]


def test_shared_exception_names(check):
    text = """async def read():
    try: pass
    except PeerError as error: pass
    except OSError as os_error: pass
    def nested():
        try: pass
        except OSError as error: pass
    try: pass
    except PeerError as error: pass
    except (PeerError, OSError) as error: pass
"""
    files = dict.fromkeys((f"{PACKAGE}/net/peers.py", f"{PACKAGE}/not_compiled.py"), text)
    assert check(source_rules.shared_exception_names, files) == [f"{PACKAGE}/net/peers.py:10"]


def test_unused_modules(check):
    files = {
        f"{PACKAGE}/__init__.py": "from strandline_broker import imported\nLAZY = 'named'\n",
        f"{PACKAGE}/imported.py": "",
        f"{PACKAGE}/named.py": "",
        f"{PACKAGE}/unused.py": "# unused\n",
    }
    assert check(source_rules.unused_modules, files) == [f"{PACKAGE}/unused.py:1"]


def test_import_cycles(check):
    files = {f"{PACKAGE}/a.py": "from strandline_broker.b import f\n", f"{PACKAGE}/b.py": ""}
    assert check(source_rules.import_cycles, files) == []
    files[f"{PACKAGE}/b.py"] = "def f():\n    from strandline_broker import a\n"
    assert check(source_rules.import_cycles, files) == [f"{PACKAGE}/a.py:1"]


@pytest.mark.parametrize(
    "statement",
    [
        "from tests.unit.test_b import c",
        "from tests.unit import test_b",
        "import tests.unit.log.conftest",
    ],
)
def test_imported_test_modules(check, statement):
    files = {"tests/harness/a.py": f"from tests.harness.b import latest_offset\n{statement}\n"}
    assert check(tier_rules.imported_test_modules, files) == ["tests/harness/a.py:2"]


@pytest.mark.parametrize(
    "statement",
    [
        "import subprocess",
        "from tests.real.dev_cluster import DevCluster",
        "asyncio.create_subprocess_exec('strandline')",
        "time.sleep(1)",
        "from time import sleep",
    ],
)
def test_processes_and_sleeps(check, statement):
    text = f"asyncio.sleep(1)\n{statement}\n"
    files = {"tests/cluster/test_a.py": text, "tests/system/test_a.py": text}
    assert check(tier_rules.processes_and_sleeps, files) == ["tests/cluster/test_a.py:2"]


def test_broken_links(check):
    readme = "[a](docs/a.md#the-limits)\n```\n[b](code.md)\n```\n[c](docs/a.md#gone)\n[d](gone.md)\n"
    files = {"README.md": readme, "docs/a.md": "## The `limits`\n[e](https://example.com/)\n"}
    assert check(page_rules.broken_links, files) == ["README.md:5", "README.md:6"]


def test_stale_pages(check):
    files = {f"docs/{name}": text for name, text in generated_pages().items()}
    files["docs/reference/broker-settings.md"] += "An edit by hand.\n"
    assert check(page_rules.stale_pages, files) == ["docs/reference/broker-settings.md:1"]


def test_the_budget_of_words_covers_all_written_pages_together(check):
    half = "| word " * (manual_size.MAX_WORDS // 2)
    files = {
        "README.md": half,
        "docs/design/a.md": half,
        "docs/formats.md": "more",
        "docs/reference/b.md": "# B\n\n<!-- Generated by `make docs`. -->\n\nmore",
        "tests/README.md": "more",
    }
    assert check(page_rules.manual_over_budget, files) == []
    assert check(page_rules.manual_over_budget, {"docs/guides/c.md": "more"}) == ["docs/README.md:1"]


def test_the_budget_of_pages_includes_the_formats_but_no_generated_page(check):
    files = {f"docs/guides/{number}.md": "word" for number in range(manual_size.MAX_PAGES)}
    files["docs/reference/a.md"] = "# A\n\n<!-- Generated by `make docs`. -->\n"
    assert check(page_rules.manual_over_budget, files) == []
    assert check(page_rules.manual_over_budget, {"docs/formats.md": "word"}) == ["docs/README.md:1"]


@pytest.mark.parametrize(
    "prefix",
    [
        "kubectl get clusters.strandline.io ",
        "kubectl wait clusters.strandline.io/",
        "--selector strandline.io/cluster=",
        "--cluster-name ",
        "clusterRef: {name: ",
    ],
)
def test_other_example_clusters(check, prefix):
    files = {
        "docs/guides/a.md": f"{prefix}demo\n{prefix}NAME\n{prefix}production\n",
        "docs/guides/install.md": f"{prefix}production\n{prefix}events\n",
        "docs/reference/a.md": f"{prefix}events\n",
    }
    assert check(page_rules.other_example_clusters, files) == [
        "docs/guides/a.md:3",
        "docs/guides/install.md:2",
    ]


def test_unlisted_pages(check):
    files = {
        "docs/README.md": "- [Records](adr/README.md)\n",
        "docs/adr/README.md": "- [One](1.md)\n",
        "docs/adr/1.md": "[Two](2.md)\n",
        "docs/adr/2.md": "",
    }
    assert check(page_rules.unlisted_pages, files) == ["docs/adr/2.md:1"]


@pytest.mark.parametrize(
    ("command", "is_ambiguous"),
    [
        ("kubectl delete clusters --all", True),
        ("kubectl delete pvc,users --all", True),
        ("kubectl -n shop wait --for condition=Ready Cluster/demo", True),
        ("kubectl explain cluster.spec", True),
        ('"run: kubectl delete "\n    f"topic {name}"', True),
        ("kubectl delete clusters.strandline.io,slu --all", False),
        ("kubectl wait cluster.strandline.io/demo", False),
        ("kubectl get secret users --namespace topics", False),
        ("kubectl get clusterroles", False),
    ],
)
@pytest.mark.parametrize("name", ["docs/a.md", "charts/a/NOTES.txt", "manifests/a.yaml", f"{PACKAGE}/a.py"])
def test_kinds_without_group(check, name, command, is_ambiguous):
    assert bool(check(kubectl_rules.kinds_without_group, {name: command})) == is_ambiguous


def test_broken_citations(check):
    files = {
        "docs/design/log.md": "# Log\n\n## Cold reads\n",
        f"{PACKAGE}/a.py": (
            "# See docs/design/log.md#cold-reads, docs/design/log.md and https://example.org/docs/other.md.\n"
            "# See docs/design/log.md#warm-reads.\n"
        ),
        "crds/a.yaml": "# (docs/design/logs.md)\n",
    }
    assert check(citation_rules.broken_citations, files) == [f"{PACKAGE}/a.py:2", "crds/a.yaml:1"]


@pytest.mark.parametrize(
    ("path", "text", "is_rejected"),
    [
        ("tests/a.py", "# (design 7.8)", True),
        ("tests/a.py", "# Design sections 3.1, 3.5", True),
        ("tests/a.py", "# See design\n# section 4.", True),
        ("tests/a.py", "# RFC 5802, section 3; invariant 5 of the design", False),
        ("docs/adr/a.md", "[design, 3.3](../design/cluster.md#epochs)", True),
        ("docs/design/a.md", "## 6.2 Compaction", True),
        ("docs/design/a.md", "Section 7 has the rules.", True),
        ("docs/design/a.md", "The leader aligns its log (7.3).", True),
        ("docs/design/a.md", "1. Kafka 4.2 waits (2.5 s).", False),
    ],
)
def test_numbered_citations(check, path, text, is_rejected):
    assert check(citation_rules.numbered_citations, {path: text}) == ([f"{path}:1"] if is_rejected else [])
