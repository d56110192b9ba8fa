"""Compiles parts of the broker from their Python source (ADR 18).

- Cython compiles the *record scanner*, the loop over the records of a batch. That is quick, so every build tries.
- mypyc compiles the *hot modules*, which run for every request. That takes minutes, so only `STRANDLINE_COMPILE=1` does.

Each tool only generates C, and `_build_binaries` compiles and links the result. The binaries are installed beside their
sources, and Python prefers a binary to a source of the same name.

If `STRANDLINE_BUILD_CACHE` names a directory, a build keeps the hot modules' binaries there for the next build.

The build hook runs this file before Strandline is installed, so the file imports nothing from Strandline. As a script, it
compiles the scanner for the working tree.
"""

import contextlib
import hashlib
import importlib.metadata
import os
import re
import runpy
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from setuptools import Extension

_HOT_MODULES_BY_PACKAGE: Final = {
    "broker.api": "dispatch fetch_sessions fetch_watch sasl",
    "broker.api.handlers": "fetch fetch_replica produce",
    "broker.log": "log producers",
    "broker.log.batches": "validate",
    "broker.log.disk": "changes cold_reads files flusher sync_latency",
    "broker.log.journal": "layout ring tokens",
    "broker.log.segments": "index_file indexes segment",
    "broker.log.state": "append_times boundaries compaction_history epochs transactions",
    "broker.net": "buffers connection deadline metrics peers tls turns",
    "broker.replica": (
        "copying fetcher follower_session leadership log_start_requests partition repeated_reads "
        "throttle tier write_waits"
    ),
    "broker.seams": "clock disk local_disk local_network network poller scheduler threads",
    "broker.security": "session",
    "protocol": "apis batch fetch fetch_client file_range primitives produce reader writer",
}
HOT_MODULES: Final = tuple(
    f"strandline_{package}.{name}"
    for package, names in _HOT_MODULES_BY_PACKAGE.items()
    for name in names.split()
)
"""The modules that mypyc compiles. They share one library, in which they call each other directly."""

IMPORT_ROOT: Final = Path(__file__).absolute().parents[2]
"""The directory that contains the package `strandline_broker`."""

SCANNER_ROOT: Final = IMPORT_ROOT.with_name("protocol")
"""In a checkout, the directory that contains the scanner's package."""

_SCANNER_BINARY: Final = SCANNER_ROOT / "strandline_protocol" / "scanner_binary.py"
_IMPORTED_FOLDERS: Final = ("broker", "protocol", "cluster", "tiered")
"""The folders of a checkout from which hot modules can import."""

# The types decide which code mypyc generates. Installed packages are ignored, so that every machine generates the same.
_MYPY_CONFIG: Final = """\
[mypy]
no_site_packages = True
ignore_missing_imports = True
follow_imports = silent
cache_dir = {scratch}/mypy
"""
# In mypyc's listing of its operations: a field that is read as None, or code that mypy takes for unreachable.
_STALE_NARROWING: Final = re.compile(
    r"(r\d+) = (?:borrow )?\w+\.\w+\n(?:.*\n){0,2}.* = unbox\(None, \1\)|RuntimeError\(.*unreachable"
)
_MAX_COMPILERS: Final = 8
"""The most C compilers that run at once. Each needs several hundred megabytes."""


class CompileError(Exception):
    """A compilation has failed. The tool has printed its own errors."""


def binary_path(module: str) -> str:
    """Return the path of a module's binary for this interpreter, relative to the import root."""
    return module.replace(".", "/") + EXTENSION_SUFFIXES[0]


def compile_into(target: Path, *, with_hot_modules: bool) -> list[Path]:
    """Compile the scanner, and optionally the hot modules, into the import root `target`. Return the binaries.

    Raises CompileError, in which case `target` is unchanged.
    """
    scanner = runpy.run_path(str(_SCANNER_BINARY))
    with tempfile.TemporaryDirectory(prefix="strandline-build-") as directory:
        scratch = Path(directory)
        # The scanner is first, so that a missing C compiler is noticed within seconds.
        binaries = _build_binaries(_generate_scanner(scanner, scratch), scratch)
        if with_hot_modules:
            binaries += _build_hot_modules(scratch)
        # Unlink instead of overwriting, because a running broker may have mapped the file.
        for outdated in target.glob(binary_path(scanner["MODULE_PREFIX"] + "*")):
            outdated.unlink()
        for binary in binaries:
            (target / binary).parent.mkdir(parents=True, exist_ok=True)
            shutil.move(scratch / binary, target / binary)
    return [target / binary for binary in binaries]


def _build_hot_modules(scratch: Path) -> list[str]:
    """Put the hot modules' binaries into `scratch`, from the cache if it has them, and return their paths.

    The types and constants of any imported module can change a binary, so unchanged hot modules prove nothing. The cached
    binaries are valid if no source that mypyc can import has changed, or if mypyc generates the same C.
    """
    cache = Path(os.environ.get("STRANDLINE_BUILD_CACHE") or scratch).absolute() / "hot-modules"
    cached_binaries, digests_file = cache / "binaries", cache / "digests"
    cached_digests = digests_file.read_text().split() if digests_file.exists() else []
    sources_digest = _digest(IMPORT_ROOT.parent, [f"{folder}/**/*.py" for folder in _IMPORTED_FOLDERS])
    if sources_digest not in cached_digests:
        extensions = _generate_hot_modules(scratch)
        generated_digest = _digest(scratch / "generated", ["**/*.[ch]"])
        if generated_digest not in cached_digests:
            digests_file.unlink(missing_ok=True)  # first, in case this build is interrupted
            shutil.rmtree(cached_binaries, ignore_errors=True)
            for binary in _build_binaries(extensions, scratch):
                (cached_binaries / binary).parent.mkdir(parents=True, exist_ok=True)
                shutil.move(scratch / binary, cached_binaries / binary)
        digests_file.write_text(f"{sources_digest} {generated_digest}")
    shutil.copytree(cached_binaries, scratch, dirs_exist_ok=True)
    return [str(path.relative_to(cached_binaries)) for path in cached_binaries.rglob("*") if path.is_file()]


def _digest(root: Path, patterns: Iterable[str]) -> str:
    """Return a digest of the matching files, and of the tools and options that would compile them."""
    options = [os.environ.get(name) for name in ("CC", "CFLAGS", "CPPFLAGS", "LDFLAGS")]
    tools = (sys.version, EXTENSION_SUFFIXES[0], importlib.metadata.version("mypy"), options)
    digest = hashlib.sha256(repr(tools).encode() + Path(__file__).read_bytes())
    for pattern in patterns:
        for path in sorted(root.glob(pattern)):
            digest.update(bytes(path.relative_to(root)) + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()


def _generate_scanner(scanner: Mapping[str, Any], scratch: Path) -> list[Extension]:
    from Cython.Build import cythonize
    from setuptools import Extension

    module = scanner["scanner_module"]()
    _, _, name = module.rpartition(".")
    for source in scanner["SOURCES"]:
        shutil.copyfile(source, scratch / f"{name}{source.suffix}")
    extension = Extension(name, [str(scratch / f"{name}.py")])
    (generated,) = cythonize([extension], compiler_directives=dict(scanner["DIRECTIVES"]), quiet=True)
    return [Extension(module, generated.sources)]


def _generate_hot_modules(scratch: Path) -> list[Extension]:
    from mypyc.build import mypycify

    config = scratch / "mypy.ini"
    config.write_text(_MYPY_CONFIG.format(scratch=scratch))
    # Tracebacks show the paths of the sources, so they are relative to one import root, as in an installation.
    import_root = scratch / "sources"
    for folder in _IMPORTED_FOLDERS:
        shutil.copytree(IMPORT_ROOT.with_name(folder), import_root, dirs_exist_ok=True)
    sources = [module.replace(".", "/") + ".py" for module in HOT_MODULES]
    try:
        with contextlib.chdir(import_root):
            extensions: list[Extension] = mypycify(
                ["--config-file", str(config), *sources],
                group_name="strandline_hot",
                multi_file=True,
                opt_level="1",  # level 2 takes much longer, and most time is spent outside this code
                debug_level="0",
                target_dir=str(scratch / "generated"),
            )
    except SystemExit as error:
        raise CompileError("mypyc has rejected the hot modules") from error
    reject_stale_narrowing((scratch / "generated" / "ops.txt").read_text(encoding="utf-8"))
    for extension in extensions:
        # mypyc turns warnings into errors, so each new warning of a C compiler would break the installation.
        extension.extra_compile_args = [*extension.extra_compile_args, "-Wno-error"]
    return extensions


def reject_stale_narrowing(operations: str) -> None:
    """Raise CompileError if a function in mypyc's listing relies on a field that a call or a thread may have changed.

    After `if self.error is None: self.run()`, mypy still takes `self.error` for None. Compiled code would raise TypeError
    when it reads any other value there, which usually happens only on a rare path.
    """
    for function in operations.split("\ndef "):
        if _STALE_NARROWING.search(function):
            name, _, _ = function.partition("(")
            raise CompileError(
                f"{name} reads a field that mypy has narrowed; move the first test or assignment into another function"
            )


def _build_binaries(extensions: list[Extension], scratch: Path) -> list[str]:
    """Compile and link generated C, and return the binaries' paths in `scratch`. Raises CompileError.

    setuptools' own command would compile the files of the shared library one after another.
    """
    from setuptools.errors import BaseError, CCompilerError

    # Importing setuptools has provided these modules. They apply Python's own flags, and CC, CFLAGS and LDFLAGS.
    compiler = importlib.import_module("distutils.ccompiler").new_compiler()
    python_config = importlib.import_module("distutils.sysconfig")
    python_config.customize_compiler(compiler)
    compiler.add_include_dir(python_config.get_python_inc())
    compiler.add_include_dir(python_config.get_python_inc(plat_specific=True))

    def compile_file(extension: Extension, source: str) -> str:
        (object_file,) = compiler.compile(
            [source],
            output_dir=str(scratch / "objects"),
            include_dirs=extension.include_dirs,
            extra_postargs=extension.extra_compile_args,
        )
        return str(object_file)

    pool = ThreadPoolExecutor(min(os.cpu_count() or 1, _MAX_COMPILERS))
    try:
        jobs_by_binary = {}
        for extension in extensions:
            jobs = [pool.submit(compile_file, extension, source) for source in extension.sources]
            jobs_by_binary[binary_path(extension.name)] = jobs
        for binary, jobs in jobs_by_binary.items():
            compiler.link_shared_object([job.result() for job in jobs], str(scratch / binary))
    except (BaseError, CCompilerError) as error:
        raise CompileError(
            f"{error}\nCompiling needs a C compiler and Python's headers (Debian: gcc python3-dev)."
        ) from error
    finally:
        pool.shutdown(cancel_futures=True)
    return list(jobs_by_binary)


if __name__ == "__main__":
    try:
        compile_into(SCANNER_ROOT, with_hot_modules=False)
    except CompileError as error:
        sys.exit(str(error))
