import re
from dataclasses import fields
from pathlib import Path

import pytest
from docs.generators import commands
from docs.generators.compatibility import Handler, compatibility_page, differences_page, read_handlers
from docs.generators.markdown import ROOT
from docs.generators.monitoring import metrics_page
from docs.generators.settings import broker_page, tiering_page, typed_default
from tests.harness.operator.kubernetes.builders import blueprint_of_spec
from tests.lint.repository import PACKAGES

from strandline_broker.api.dispatch import build_registry
from strandline_broker.config.broker import BrokerConfig
from strandline_cluster.settings.cluster_settings import CLUSTER_SETTINGS
from strandline_cluster.settings.topic_config import LONG_MAX, TABLE, TopicConfig
from strandline_operator.kubernetes.objects import broker_settings
from strandline_protocol.apis import KAFKA_RANGES, ApiKey


@pytest.mark.parametrize("config", [*TABLE, *CLUSTER_SETTINGS.values()], ids=lambda config: config.name)
def test_the_pages_show_defaults_that_can_be_typed(config: TopicConfig) -> None:
    shown = typed_default(config).strip("`")
    assert config.default == (str(LONG_MAX) if shown == "no limit" else config.normalise(shown))


def test_every_setting_of_a_broker_says_what_it_means() -> None:
    rows = [line for line in (broker_page() + tiering_page()).splitlines() if line.startswith("| `")]
    assert len(rows) == len(fields(BrokerConfig))
    assert all(len(row.split(" | ")[-1]) > 15 for row in rows)


def test_the_pages_mark_every_setting_that_the_operator_chooses() -> None:
    set_by = dict(
        re.findall(r"^\| `(\w+)` \| .*? \| (.*?) \| ", broker_page() + tiering_page(), re.MULTILINE)
    )
    settings = broker_settings(blueprint_of_spec({"tiering": {"bucket": "events"}}))
    assert [name for name in settings if "operator" not in set_by[name]] == []
    assert set_by["flush"] == "operator (`spec.flush`), dev (`--flush`)"


def test_the_docstrings_of_the_handlers_say_what_the_registry_serves() -> None:
    documented = [(h.key, h.min_version, h.max_version) for h in read_handlers()]
    assert documented == [(r.key, r.min_version, r.max_version) for r in build_registry().ranges]


def test_every_handler_states_its_differences() -> None:
    assert [handler.key.display_name for handler in read_handlers() if not handler.differences] == []


def test_the_page_has_every_api_of_kafka() -> None:
    handlers = [Handler(ApiKey.FETCH, 4, 18, "none known.", "")]
    page = compatibility_page(handlers)
    assert "| 1 | Fetch | 4-18 | Read Topic |" in page
    unsupported = page.partition("**Not supported:**")[2]
    assert [api.key for api in KAFKA_RANGES if f" {api.key.display_name} (" not in unsupported] == [
        ApiKey.FETCH
    ]
    assert differences_page(handlers).endswith("## Fetch\n\nNone known.\n")


def write(folder: Path, name: str, title: str) -> None:
    text = f'"""{title}\n\nDifferences from Kafka: one,\ntwo.\n\nVersion notes: v2 flexible.\n"""\n'
    (folder / name).write_text(text, encoding="utf-8")


def test_docstrings_are_read_as_they_are_wrapped(tmp_path: Path) -> None:
    write(tmp_path, "delete_records.py", "DeleteRecords (key 21), versions 0-2.")
    write(tmp_path, "offset_delete.py", "OffsetDelete (key 47), version 0.")
    write(tmp_path, "support.py", "What handlers share.")
    assert read_handlers(tmp_path) == [
        Handler(ApiKey.DELETE_RECORDS, 0, 2, "one, two.", "v2 flexible."),
        Handler(ApiKey.OFFSET_DELETE, 0, 0, "one, two.", "v2 flexible."),
    ]


@pytest.mark.parametrize(
    "titles",
    [["Fetch (key 2), versions 1-11."], ["Fetch (key 1), versions 4-18."] * 2, ["Fetch (key 4), version 0."]],
)
def test_docstrings_that_contradict_are_rejected(tmp_path: Path, titles: list[str]) -> None:
    for number, title in enumerate(titles):
        write(tmp_path, f"handler_{number}.py", title)
    with pytest.raises(ValueError, match=r"Fetch|ApiKey"):
        read_handlers(tmp_path)


def test_every_metric_that_the_manual_mentions_exists() -> None:
    metric = re.compile(r"`(strandline_\w+)`")
    packages = set(PACKAGES.values())
    pages = set(ROOT.glob("docs/**/*.md")) - {ROOT / "docs/guides/upgrade.md"}  # it names removed metrics
    mentioned = {name for page in pages for name in metric.findall(page.read_text("utf-8"))}
    assert mentioned - packages - set(metric.findall(metrics_page())) == set()


def test_the_command_reference_describes_a_shared_option_once() -> None:
    pages = commands.pages()
    assert [name for name, text in pages.items() if "Kafka client setting, such as" in text] == [
        "commands/README.md"
    ]
    acls = pages["commands/acls.md"]
    assert acls.count("Principal of a Deny rule") == 1
    assert acls.count("`--deny-principal`") == acls.count("`--property`") == 3
    assert "Show the matching ACLs, and delete nothing." in acls, "this --dry-run differs from the common one"
