"""`strandline tier drill`: parses the options and prints the report. The package `drill` does the work."""

import sys
import tempfile
from uuid import UUID

import click

from strandline_cli.commands.restore_options import as_of_option
from strandline_cli.commands.tier_bucket import bucket_options, encryption_options
from strandline_cli.output import print_json, safe
from strandline_cli.store.bucket import BucketChoice
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_tiered.stores.bucket_location import DIRECTORY_SCHEME, BucketLocation
from strandline_tiered.stores.bucket_url import BucketUrl


@click.command()
@bucket_options
@click.option(
    "--cluster",
    "cluster_id",
    type=click.UUID,
    metavar="ID",
    help="The cluster to restore. Default: the only one, or the one that has replaced the others.",
)
@click.option("--topic", "topics", multiple=True, metavar="NAME", help="Only this topic; may be repeated.")
@as_of_option
@click.option(
    "--recovery-target",
    type=click.Choice(["point", "newest"], case_sensitive=False),
    help="Restore the last restore point, or all uploads. Default: point, and the later uploads are verified too.",
)
@click.option(
    "--scratch",
    metavar="DIR|URL",
    help="Directory or bucket for the temporary copy. A bucket is accessed with the endpoint and the credentials of "
    "--bucket. Default: the system's temporary directory.",
)
@encryption_options
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def drill(
    choice: BucketChoice,
    cluster_id: UUID | None,
    topics: tuple[str, ...],
    as_of_ms: int | None,
    recovery_target: str | None,
    scratch: str | None,
    as_json: bool,
) -> None:
    """Prove that the cluster can be restored from its bucket. Exits with 1 if it cannot, or if uploads have stopped.

    The drill restores a temporary copy, starts a private broker on it, and reads it back as a Kafka client. It compares
    the records, the group offsets and the ACLs with the bucket, and then removes the copy. It only reads the bucket, so
    the cluster can keep running.
    """
    from strandline_backup.drill.procedure import DrillOptions
    from strandline_cli.drill.session import DrillSession

    target = RecoveryTarget(recovery_target.capitalize()) if recovery_target else None
    options = DrillOptions(cluster_id, frozenset(topics), as_of_ms, target)
    location = _scratch_location(scratch, choice.location)
    report = DrillSession(choice, location, options, lambda line: click.echo(safe(line), err=True)).run()
    if as_json:
        print_json(report.to_object())
    else:
        click.echo(safe("\n".join(report.lines())))
    sys.exit(0 if report.has_passed else 1)


def _scratch_location(given: str | None, source: BucketLocation) -> BucketLocation:
    """Parse --scratch. Raises UsageError."""
    try:
        name = given or tempfile.gettempdir()
        # A URL that lacks a slash must not become a directory.
        if ":/" in name.removeprefix(DIRECTORY_SCHEME):
            BucketUrl.parse(name)
            tempfile.gettempdir()  # The broker's volume is local in any case.
    except ValueError as error:
        raise click.UsageError(f"--scratch {error}") from error
    except FileNotFoundError as error:
        raise click.UsageError("there is no writable temporary directory; set TMPDIR") from error
    scratch = BucketLocation.of(name, source.endpoint_url)
    if _is_within(scratch, source):
        raise click.UsageError(
            f"{scratch.name} is within {source.name}, to which a drill never writes; name another place with --scratch"
        )
    return scratch


def _is_within(inner: BucketLocation, outer: BucketLocation) -> bool:
    if inner.directory is not None and outer.directory is not None:
        return inner.directory.resolve().is_relative_to(outer.directory.resolve())
    return f"{inner.bucket}/".startswith(f"{outer.bucket}/")
