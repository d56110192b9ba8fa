"""Check the repository's own rules. `make lint` runs this as `python -m tests.lint`."""

import gc
import sys
from pathlib import Path

from tests.lint import citation_rules, kubectl_rules, page_rules, source_rules, tier_rules
from tests.lint.repository import Repository

RULES = (
    source_rules.loose_modules,
    source_rules.banned_words,
    source_rules.redefined_terms,
    source_rules.private_members,
    source_rules.tls_contexts,
    source_rules.repeated_requests,
    source_rules.admin_calls_in_commands,
    source_rules.shared_exception_names,
    source_rules.unused_modules,
    source_rules.import_cycles,
    tier_rules.imported_test_modules,
    tier_rules.processes_and_sleeps,
    page_rules.broken_links,
    page_rules.stale_pages,
    page_rules.manual_over_budget,
    page_rules.unlisted_pages,
    page_rules.other_example_clusters,
    citation_rules.broken_citations,
    citation_rules.numbered_citations,
    kubectl_rules.kinds_without_group,
)


def main() -> int:
    gc.disable()  # The syntax trees live until the end, so scanning them would free nothing.
    repository = Repository(Path(__file__).resolve().parents[2])
    findings = sorted({finding for rule in RULES for finding in rule(repository)})
    for finding in findings:
        sys.stdout.write(f"{finding}\n")
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main())
