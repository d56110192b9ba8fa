"""Rules that keep test modules independent, and `make test` fast and deterministic."""

import re
from collections.abc import Iterator

from tests.lint.repository import Finding, Repository

# tests/smoke also runs in `make test`, but its purpose is to start the real program.
_FAST_TIER = ("tests/unit/", "tests/replay/", "tests/cluster/")
_TEST_MODULE = re.compile(r"(tests|e2e)(\.\w+)*?\.(test_\w+|conftest)\b")
_PROCESS_IMPORT = re.compile(
    r"(subprocess|multiprocessing|concurrent\.futures\.ProcessPoolExecutor|tests\.real\.dev_cluster)\b"
)
_PROCESS_CALL = re.compile(r"\b(create_subprocess_\w+|os\.(fork|system|popen|posix_spawnp?))\(")
_SLEEP_CALL = re.compile(r"\btime\.sleep\(")
_USE_SYSTEM_TIER = "the fast tier starts no processes; move this test to tests/system"
_USE_VIRTUAL_TIME = "the fast tier does not sleep; use virtual time or wait for the condition"
_FILE_WITH_EXAMPLES = "tests/unit/repository/test_lint.py"


def imported_test_modules(repository: Repository) -> Iterator[Finding]:
    for file in repository.python_files:
        if "test_" not in file.text and "conftest" not in file.text:
            continue
        modules = {(line, match[0]) for line, name in file.imports if (match := _TEST_MODULE.match(name))}
        for line, module in modules:
            yield Finding(file.path, line, f"{module} is a test module; move shared code to tests/harness")


def processes_and_sleeps(repository: Repository) -> Iterator[Finding]:
    for file in repository.python_files:
        if not file.path.startswith(_FAST_TIER) or file.path == _FILE_WITH_EXAMPLES:
            continue
        for line, name in file.imports:
            if _PROCESS_IMPORT.match(name):
                yield Finding(file.path, line, _USE_SYSTEM_TIER)
            elif name == "time.sleep":
                yield Finding(file.path, line, _USE_VIRTUAL_TIME)
        for pattern, message in ((_PROCESS_CALL, _USE_SYSTEM_TIER), (_SLEEP_CALL, _USE_VIRTUAL_TIME)):
            for match in pattern.finditer(file.text):
                yield Finding(file.path, file.line_at(match.start()), message)
