"""Selects the form of the record scanner: the binary that was compiled from the current source, or else that source."""

import importlib
import logging
from types import ModuleType
from typing import TYPE_CHECKING, Final

from strandline_protocol import scanner_source
from strandline_protocol.scanner_binary import scanner_module

__all__ = [
    "IS_COMPILED",
    "UNCOMPILED_WARNING",
    "BatchScanner",
    "CopyScanner",
    "KeyScanner",
    "LogEntry",
    "RecordIndex",
    "ReplayScanner",
    "Scanner",
    "VerifyScanner",
]

UNCOMPILED_WARNING: Final = (
    "the record scanner is not compiled, so producing small records may be ten times slower or worse; install a C compiler "
    "and Python's headers (Debian: gcc python3-dev), then run `make scanner` or reinstall Strandline from source"
)


def _load() -> ModuleType:
    try:
        return importlib.import_module(scanner_module())
    except ModuleNotFoundError:
        return scanner_source
    except ImportError as error:
        logging.getLogger(__name__).warning("cannot load the compiled record scanner: %s", error)
        return scanner_source


_module = _load()
IS_COMPILED: Final = _module is not scanner_source

if TYPE_CHECKING:
    from strandline_protocol.scanner_source import (
        BatchScanner,
        CopyScanner,
        KeyScanner,
        LogEntry,
        RecordIndex,
        ReplayScanner,
        Scanner,
        VerifyScanner,
    )
else:
    BatchScanner = _module.BatchScanner
    CopyScanner = _module.CopyScanner
    KeyScanner = _module.KeyScanner
    LogEntry = _module.LogEntry
    RecordIndex = _module.RecordIndex
    ReplayScanner = _module.ReplayScanner
    Scanner = _module.Scanner
    VerifyScanner = _module.VerifyScanner
