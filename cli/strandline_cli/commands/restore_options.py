"""The options that select which state of a bucket is read. `strandline tier` and `strandline topics copy` share them."""

import contextlib
import time

import click

from strandline_cli.output import Command
from strandline_cluster.bucket.restore_status import RecoveryTarget, canonical_time
from strandline_cluster.validation.quantity import MAX_TIME_MS


def _parse_as_of(_context: click.Context, _option: click.Parameter, text: str | None) -> int | None:
    """Return a time or an age as milliseconds since 1970, or None if the option is absent. Raises BadParameter."""
    from strandline_cli.client.positions import warn_about_months
    from strandline_client.reading import positions

    if text is None:
        return None
    warn_about_months(text)
    with contextlib.suppress(ValueError, OverflowError):
        # The syntax is that of positions in a partition, which also includes offsets. Only times are valid here.
        position = positions.number_as_time(positions.parse(text, time.time_ns() // 1_000_000))
        if position.kind is positions.Kind.TIME and position.number <= MAX_TIME_MS:
            return position.number
    raise click.BadParameter(f"{text!r} is neither a time such as 2026-12-27T13:55:00Z nor an age such as 2h")


as_of_option = click.option(
    "--as-of",
    "as_of_ms",
    metavar="TIME",
    callback=_parse_as_of,
    help="Read a versioned S3 bucket as it was at this time: 2026-12-27T13:55:00Z, 13:55 in local time, or an age like 2h.",
)


_RECOVERY_OPTIONS = (
    as_of_option,
    click.option(
        "--recovery-target",
        type=click.Choice(["point", "newest"], case_sensitive=False),
        default="point",
        help="point returns to the last restore point or tail, where transactions are whole. newest restores all "
        "uploads. Default: point.",
    ),
    click.option(
        "--point-time",
        metavar="TIME",
        help="Return to the restore point or tail of this time instead of the last one. With a point's time, no tail is "
        "restored. A failed restore names the time.",
    ),
    click.option(
        "--allow-gaps",
        is_flag=True,
        help="Leave out the records of missing or damaged objects, and report each gap.",
    ),
)


def recovery_options(command: Command) -> Command:
    """Add the parameters `as_of_ms`, `recovery_target`, `point_time` and `allow_gaps`."""
    for option in reversed(_RECOVERY_OPTIONS):
        command = option(command)
    return command


def parse_recovery(recovery_target: str, point_time: str | None) -> tuple[RecoveryTarget, str]:
    """Return the recovery target, and the time of the selected point or an empty string. Raises UsageError."""
    if point_time is not None and not point_time.strip():
        raise click.UsageError("--point-time is empty; give the time that the failed restore has named")
    if point_time and recovery_target != "point":
        raise click.UsageError("--point-time cannot be combined with --recovery-target newest")
    return RecoveryTarget(recovery_target.capitalize()), canonical_time(
        point_time.strip()
    ) if point_time else ""
