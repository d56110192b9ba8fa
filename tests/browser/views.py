"""Locators for the parts of a page."""

from playwright.sync_api import Locator, Page


def visit(page: Page, route: str) -> None:
    page.goto(f"{page.url.partition('#')[0]}#/{route}")


def rows(page: Page, table: str) -> Locator:
    return page.get_by_role("table", name=table, exact=True).locator("tbody tr")


def records(page: Page) -> Locator:
    return page.get_by_role("list", name="Records").get_by_role("listitem")


def keys(page: Page) -> Locator:
    return records(page).locator(".key")
