import re

from docs.build_site import DOCS, indent_lists, link_to_repository, navigation


def test_the_navigation_has_every_page_once():
    listed = re.findall(r"'([\w./-]+\.md)'", str(navigation()))
    assert sorted(listed) == sorted(page.relative_to(DOCS).as_posix() for page in DOCS.rglob("*.md"))


def test_only_links_that_leave_the_manual_become_urls():
    text = "[a](../design.md#invariants) [b](../../CHANGELOG.md#added)"
    assert link_to_repository(text, DOCS / "guides" / "page.md", "https://example.org/repo") == (
        "[a](../design.md#invariants) [b](https://example.org/repo/blob/main/CHANGELOG.md#added)"
    )


def test_list_content_is_indented_but_code_is_not():
    code = "```yaml\n- a:\n  b: c\n```\n"
    assert (
        indent_lists(f"1. Run:\n\n   ls\n- Then\n  stop\n{code}")
        == f"1. Run:\n\n    ls\n- Then\n    stop\n{code}"
    )
