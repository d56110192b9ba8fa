"""Closes a log while the broker keeps running, because its partition has left or its directory is about to be renamed."""

import logging
from typing import TYPE_CHECKING

from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from strandline_broker.log.directory.catalog import Catalog, LogRecord
    from strandline_broker.log.log import Log

logger = logging.getLogger(__name__)


def close_log(log: Log) -> bool:
    """Close a log, and return whether the close is clean so far."""
    try:
        log.close()
    except KafkaError as error:
        logger.error("%s", error)
        return False
    return True


def begin_closing(catalog: Catalog, record: LogRecord) -> bool:
    """Close a record's open log in the log's queue of file changes. Return False if the close is known to be unclean."""
    log = record.log
    assert log is not None
    catalog.note_closing(record, log)
    is_clean = close_log(log)
    log.changes.after(
        lambda: catalog.note_closed(record, log, is_clean=is_clean and log.changes.error is None)
    )
    return is_clean


def close_inline(catalog: Catalog, record: LogRecord) -> None:
    """Close a log if it is open, and complete its steps, so that its directory can be renamed. Blocks."""
    if record.log is not None:
        with record.log.changes.inline():
            begin_closing(catalog, record)
