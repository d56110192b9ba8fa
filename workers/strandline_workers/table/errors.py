"""The exceptions that stop a writer's progress."""

from typing import Final

from strandline_cluster.model.table import TableProblem, TableReason

_MAX_MESSAGE_CHARACTERS: Final = 2_000
NEW_TABLE: Final = "name a new table in spec.table"


class ProblemError(Exception):
    """The writer reports `problem`, waits, and starts again from the table's checkpoint."""

    def __init__(self, reason: TableReason, message: str) -> None:
        super().__init__(message)
        self.problem = TableProblem(reason, message[:_MAX_MESSAGE_CHARACTERS])


class SupersededError(Exception):
    """The table no longer has the checkpoint that the session continues, or is now in another catalog."""
