"""The console and a broker's status page in Chromium: `make test-browser`, which is `pytest tests/browser -m browser`.

Needs Chromium, as Debian's package `chromium` installs it, and the Python package playwright, whose own browsers are not
needed. Some tests run the page's modules in Node.js instead. Without `-m browser`, the test modules are not imported.
"""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page
    from tests.real.dev_cluster import DevCluster

_DISABLED_FEATURES = (
    # Even without a display, each window would load its address bar's popups, which takes over a second of CPU time.
    "WebUIOmniboxPopup,WebUIOmniboxAimPopup,"
    # The option replaces Playwright's own list, so this repeats it.
    "AimEnabled,AvoidCorsURLLoaderRestartOnRedirect,AvoidUnnecessaryBeforeUnloadCheckSync,DestroyProfileOnBrowserClose,"
    "HttpsFirstBalancedModeAutoEnable,HttpsUpgrades,LensOverlay,MediaRouter,NetworkTimeServiceQuerying,OptimizationHints,"
    "PaintHolding,PreconnectToSearch,SuppressFullscreenFromUnfocusedView,ThirdPartyStoragePartitioning"
)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "browser: needs Chromium and playwright")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return None if "browser" in (config.getoption("-m") or "") else True


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    from tests.browser.contents import populate
    from tests.real.dev_cluster import DevCluster
    from tests.real.ports import reserve_ports

    options = (
        *("--listener", f"SASL_PLAINTEXT://127.0.0.1:{reserve_ports(3)}"),
        *("--config", "log_retention_check_interval_ms=1000"),
    )
    with DevCluster(tmp_path_factory.mktemp("browser") / "data", brokers=3, options=options) as running:
        populate(running)
        yield running


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    from playwright.sync_api import expect, sync_playwright

    expect.set_options(timeout=30_000)
    path = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
    if path is None:
        pytest.skip("Chromium is not installed (Debian: apt-get install chromium)")
    # Keeps the browser itself from contacting other hosts.
    only_loopback = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
    options = ["--no-sandbox", only_loopback, f"--disable-features={_DISABLED_FEATURES}"]
    with sync_playwright() as driver:
        running = driver.chromium.launch(executable_path=path, args=options)
        yield running
        running.close()


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """An empty page. The test fails if it has a script error, opens a dialog, or requests anything from elsewhere."""
    context = browser.new_context(viewport={"width": 1280, "height": 900}, timezone_id="Asia/Tokyo")
    opened = context.new_page()
    requests: list[str] = []
    messages: list[str] = []
    opened.on("request", lambda request: requests.append(request.url))
    opened.on("console", lambda message: messages.append(message.text))
    opened.on("pageerror", lambda error: messages.append(str(error)))
    opened.on("dialog", lambda dialog: messages.append(f"dialog: {dialog.message}"))
    yield opened
    origin = opened.url.partition("#")[0]
    context.close()
    # Chromium logs every error response, and some tests expect one.
    assert [text for text in messages if not text.startswith("Failed to load resource")] == []
    assert requests
    assert [url for url in requests if not url.startswith(origin) or "token" in url] == []


@pytest.fixture
def console(cluster: DevCluster, page: Page) -> Page:
    """The console that `strandline dev` starts."""
    page.goto((cluster.data_dir / "console.url").read_text().strip())
    page.get_by_role("link", name="orders").wait_for(timeout=60_000)
    return page


@pytest.fixture
def status_page(cluster: DevCluster, page: Page) -> Page:
    """The page on the HTTP port of broker 0."""
    found = re.search(r"see the cluster at (http\S+)$", cluster.tail(), re.MULTILINE)
    assert found is not None
    page.goto(found[1])
    page.get_by_role("link", name="orders").wait_for(timeout=60_000)
    return page
