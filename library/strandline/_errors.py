"""The public exceptions, and the one place that translates the internal ones."""

from collections.abc import Iterator
from contextlib import contextmanager


class ReadError(Exception):
    """A topic cannot be read. The message names the cause and the next step."""


class MissingRecordsError(ReadError):
    """Records in the requested ranges were deleted or are unavailable."""

    def __init__(self, message: str, partition: int, offsets: range) -> None:
        super().__init__(message, partition, offsets)
        self.partition = partition
        self.offsets = offsets
        """The first offsets that could not be read. Others may be missing too."""

    def __str__(self) -> str:
        return str(self.args[0])


class ReadWarning(UserWarning):
    """The result may not be what the caller expects: it lacks records or fields, or a field has another name."""


@contextmanager
def public_errors() -> Iterator[None]:
    """Raise the errors of the command line as ReadError."""
    from click import ClickException

    from strandline_client.errors import CommandError
    from strandline_client.reading import gaps
    from strandline_client.text import safe

    try:
        yield
    except gaps.MissingRecordsError as error:
        raise MissingRecordsError(safe(error.message), error.partition, error.gap.offsets) from None
    except (CommandError, ClickException) as error:
        raise ReadError(safe(error.message)) from None
