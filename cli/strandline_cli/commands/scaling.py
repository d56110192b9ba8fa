"""`strandline scale`, `cordon`, `drain`, `uncordon` and `rebalance`: change where a local cluster's partitions are.

The commands move no partitions themselves. As a user would with kubectl, they edit objects in the cluster's store, and
the controller in `strandline dev` does the work. It continues whether or not the command waits.

    scale      sets the number of brokers in the Cluster's spec
    cordon     marks brokers as *cordoned*, so that they get no new partitions
    drain      marks brokers as *drained*, so that they also hand over the partitions that they have
    uncordon   removes both marks
    rebalance  creates a Rebalance object, or cancels one

A Rebalance asks the controller to spread the load. The controller writes its *plan*, the list of replica moves, to the
object, and then executes the plan unless it is a dry run. The controller also creates *automatic* Rebalances to fill
new brokers, and to *empty* those that are drained or removed. It *rejects* a Rebalance that it cannot carry out, for
example because the remaining volumes are too small.

The first four commands take the same steps, which `_Session` implements:

1. Check the new spec, and write it unless the stored spec has changed in the meantime.
2. Poll the store until the controller has a plan or, with --wait, until the work is done. `scale_progress` works out
   from each snapshot of the store what remains to be done.
3. If the controller rejects the work that the change requires, restore the old spec and fail.
"""

import asyncio
import contextlib
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import click

from strandline_cli.client.broker_http import get_json
from strandline_cli.client.completion import names_of
from strandline_cli.client.positions import Partition
from strandline_cli.commands.inspect import read_slices, read_state, with_store
from strandline_cli.output import MACHINE_FORMATS, format_table, plural, print_object, warn
from strandline_cli.store import summary
from strandline_cli.store.declarations import ANNOTATION_SOURCE
from strandline_cli.store.layout import CLUSTER_NAME, DataDir
from strandline_cli.store.opening import store_options
from strandline_cli.store.scale_check import empties_more, scale_down_problem, scale_down_warning
from strandline_cli.store.scale_progress import Snapshot, is_rejected
from strandline_cli.store.stored_cluster import read_world
from strandline_cluster.model import (
    CLUSTER,
    LEASE,
    REBALANCE,
    BrokerLease,
    Cluster,
    Move,
    Object,
    Rebalance,
    RebalanceMode,
    new_object,
)
from strandline_cluster.reports.wording import name_brokers
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import AlreadyExists, Conflict, NotFound, retry_on_conflict
from strandline_cluster.validation.manifests import validate
from strandline_cluster.validation.quantity import size
from strandline_cluster.validation.schema import ManifestError

POLL_INTERVAL_S = 0.3
# Without --wait, stop waiting for a plan after this time, because the controller may be waiting for brokers.
PLAN_TIMEOUT_S = 15.0
# The controller retries a rejected Rebalance after ten seconds. A rejection that lasts longer than this is current.
REJECTION_RETRY_S = 12.0
# How long to wait for a broker to report the sizes of its partitions. A plan is shown without them after that.
HTTP_TIMEOUT_S = 3.0
MOVE_COLUMNS = ("PARTITION", "FROM", "TO", "TO-COPY", "REASON")
LOAD_COLUMNS = ("BROKER", "LOAD-BEFORE", "LOAD-AFTER")
_SUSPENDED = "the cluster is suspended; wake it by applying its Cluster with suspended: false"
# A broker id, alone or after a prefix, as in "3", "broker-3" or "node/3".
_BROKER_NAME = re.compile(r"(?:(?:broker|node)s?[-/ ]?)?([0-9]{1,4})", re.IGNORECASE)
_NUMBER_WORDS = ("zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten")


def broker_ids(text: str) -> frozenset[int]:
    """Parse broker ids such as `3`, `3,4` or `broker-3`. Raises BadParameter."""
    matches = [_BROKER_NAME.fullmatch(word) for word in re.split(r"[,\s]+", text.strip()) if word]
    if not matches or None in matches:
        raise click.BadParameter(f"{text!r} is not a broker id; give a number, or several as in 3,4")
    return frozenset(int(match[1]) for match in matches if match is not None)


class _Count(click.IntRange):
    """A number of brokers, in digits or as a word."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse the argument."""
        word = str(value).lower()
        return super().convert(_NUMBER_WORDS.index(word) if word in _NUMBER_WORDS else value, param, ctx)


_COUNT = _Count(1, 100)
_wait_option = click.option("--wait", is_flag=True, help="Show progress until the change is complete.")
_brokers_argument = click.argument(
    "brokers",
    type=broker_ids,
    nargs=-1,
    required=True,
    metavar="BROKER...",
    shell_complete=names_of("brokers"),
)


@click.command()
@click.argument("broker_count", type=_COUNT, metavar="BROKERS")
@_wait_option
@store_options
def scale(broker_count: int, *, wait: bool, output: str, data_dir: Path) -> None:
    """Change the number of brokers of a running or stopped cluster.

    Partitions are rebalanced onto new brokers. When scaling down, the brokers with the highest ids are drained first.
    """

    async def run(store: SqliteStore) -> None:
        session = _Session(store, DataDir(data_dir), output)
        change = await session.change_cluster(lambda spec: spec.update(replicas=broker_count), wait=wait)
        session.report(_describe_scaling(change.old, change.new))
        # `strandline dev` applies its manifests again at each start, which would undo this change.
        manifest_file = change.new.meta.annotations.get(ANNOTATION_SOURCE)
        if manifest_file and change.old.replicas != broker_count:
            warn(
                f"{manifest_file} in the --manifests directory declares the cluster too; its replicas take effect at the "
                "next start: change it there"
            )
        await session.follow(change, wait=wait)

    with_store(data_dir, run)


def _describe_scaling(old: Cluster, new: Cluster) -> str:
    if old.replicas == new.replicas:
        return (
            f"cluster {new.name} has {plural(new.replicas, 'broker')} already, or is scaling to that number"
        )
    line = f"cluster {new.name}: {old.replicas} -> {plural(new.replicas, 'broker')}"
    changed_ids = range(min(old.replicas, new.replicas), max(old.replicas, new.replicas))
    changed = name_brokers(changed_ids)
    if new.replicas < old.replicas:
        verb = "hands" if len(changed_ids) == 1 else "hand"
        return f"{line}; {changed} first {verb} over all partitions"
    if not new.rebalance_automatic:
        return f"{line}; partitions move to {changed} with: strandline rebalance --run"
    return f"{line}; partitions spread to {changed}"


@click.command()
@_brokers_argument
@store_options
def cordon(brokers: Sequence[frozenset[int]], output: str, data_dir: Path) -> None:
    """Stop assigning new partitions to brokers. They keep their current partitions. Undo with `uncordon`."""
    edit = partial(_add_broker_ids, "cordonedBrokers")
    _change_brokers(brokers, edit, "take no new partitions", output, data_dir)


@click.command()
@_brokers_argument
@_wait_option
@store_options
def drain(brokers: Sequence[frozenset[int]], *, wait: bool, output: str, data_dir: Path) -> None:
    """Move all partitions off brokers without stopping them. Undo with `uncordon`."""
    edit = partial(_add_broker_ids, "drainedBrokers")
    _change_brokers(brokers, edit, "hand over all partitions and keep running", output, data_dir, wait=wait)


@click.command()
@_brokers_argument
@_wait_option
@store_options
def uncordon(brokers: Sequence[frozenset[int]], *, wait: bool, output: str, data_dir: Path) -> None:
    """Assign partitions to brokers again after `cordon` or `drain`."""

    def edit(spec: dict[str, Any], ids: frozenset[int]) -> None:
        for key in ("cordonedBrokers", "drainedBrokers"):
            remaining_ids = set(spec.pop(key, ())) - ids
            if remaining_ids:
                spec[key] = sorted(remaining_ids)

    _change_brokers(brokers, edit, "take partitions again", output, data_dir, wait=wait)


def _add_broker_ids(key: str, spec: dict[str, Any], ids: frozenset[int]) -> None:
    spec[key] = sorted(ids.union(spec.get(key) or ()))


def _change_brokers(
    brokers: Sequence[frozenset[int]],
    edit: Callable[[dict[str, Any], frozenset[int]], None],
    effect: str,
    output: str,
    data_dir: Path,
    *,
    wait: bool = False,
) -> None:
    """Run `cordon`, `drain` or `uncordon`: edit the Cluster's spec, say so, and follow the controller's progress.

    `brokers` has one set of ids for each argument, because an argument can be a list such as "3,4". `edit` changes the
    spec in place for all these ids. `effect` completes a sentence about several brokers, such as "take no new
    partitions".
    """
    ids = frozenset().union(*brokers)

    async def run(store: SqliteStore) -> None:
        session = _Session(store, DataDir(data_dir), output)
        await session.check_brokers(ids)
        change = await session.change_cluster(lambda spec: edit(spec, ids), wait=wait)
        text = name_brokers(ids)
        session.report(f"{text} {effect if len(ids) > 1 else _singular(effect)}")
        await session.follow(change, wait=wait)

    with_store(data_dir, run)


def _singular(effect: str) -> str:
    """Reword an effect for a single broker: "take no new partitions" becomes "takes no new partitions"."""
    return re.sub(r"\b(take|hand|keep)\b", r"\1s", effect)


@click.command()
@click.option("--run", is_flag=True, help="Execute the plan and show progress.")
@click.option(
    "--leaving",
    type=broker_ids,
    metavar="BROKER,...",
    help="Preview the plan for draining these brokers.",
)
@click.option("--cancel", is_flag=True, help="Start no further moves, and revert those in progress.")
@store_options
def rebalance(
    *, run: bool, leaving: frozenset[int] | None, cancel: bool, output: str, data_dir: Path
) -> None:
    """Show which partitions would move to spread the load over all brokers, how many bytes that copies, and why."""
    if cancel and (run or leaving):
        raise click.UsageError(
            "--cancel cannot be combined with --run or --leaving: strandline rebalance --cancel"
        )
    if run and leaving:
        ids = sorted(leaving)
        raise click.UsageError(
            f"--leaving only shows a plan. To empty brokers: strandline drain {' '.join(map(str, ids))}; to remove those "
            "with the highest ids: strandline scale BROKERS"
        )

    async def work(store: SqliteStore) -> None:
        session = _Session(store, DataDir(data_dir), output)
        if not session.running:
            raise click.ClickException(session.not_running_message())
        snapshot = await session.read_snapshot()
        if snapshot.cluster.suspended:
            raise click.ClickException(_SUSPENDED)
        if cancel:
            await session.cancel_rebalance()
        elif run:
            await session.run_rebalance()
        else:
            await session.preview_rebalance(leaving or frozenset())

    with_store(data_dir, work)


@dataclass(frozen=True, slots=True)
class _SpecChange:
    """The Cluster before and after a command. The two are equal if the command had nothing to change."""

    old: Cluster
    new: Cluster


class _Session:
    """One run of a scaling command, with the open store and the output format that all its steps share.

    The commands that edit the Cluster call `change_cluster` and then `follow`. `rebalance` calls one of
    `preview_rebalance`, `run_rebalance` and `cancel_rebalance`. With a format such as JSON, standard output has only
    the resulting object.
    """

    def __init__(self, store: SqliteStore, layout: DataDir, output: str) -> None:
        self._store = store
        self._layout = layout
        self._output = output

    @property
    def running(self) -> bool:
        """Whether `strandline dev` is running. Changes take effect only while it runs."""
        return self._layout.in_use()

    def not_running_message(self) -> str:
        """Return the message for a stopped cluster."""
        return f"the cluster is not running; start it with: strandline dev --data-dir {self._layout.path}"

    def report(self, text: str) -> None:
        """Print a progress line. With a machine-readable output format, it goes to standard error."""
        click.echo(text, err=self._output in MACHINE_FORMATS)

    def _print_if_machine_readable(self, obj: Object) -> bool:
        """Print an object if the output format is machine-readable, and return whether it is."""
        return print_object(self._output, obj, [f"{obj['kind'].lower()}/{obj['metadata']['name']}"])

    async def read_snapshot(self) -> Snapshot:
        """Read all objects that scaling involves. Raises ClickException if there is no Cluster yet."""
        name = await self._store.cluster_name(CLUSTER_NAME)
        lease_objects, _ = await self._store.list(LEASE)
        leases = summary.read_leases(lease_objects)
        cluster = await self._cluster(name)
        rebalance_objects, _ = await self._store.list(REBALANCE)
        return Snapshot(
            cluster=Cluster.from_object(cluster),
            state=await read_state(self._store, cluster),
            leases={lease.broker_id: lease for lease in leases},
            rebalances=[Rebalance.from_object(obj) for obj in rebalance_objects],
            slices=await read_slices(self._store),
        )

    async def _cluster(self, name: str) -> Object:
        try:
            return await self._store.get(CLUSTER, name)
        except NotFound:
            raise click.ClickException(
                f"there is no Cluster {name} yet; {self.not_running_message()}"
            ) from None

    async def check_brokers(self, ids: frozenset[int]) -> None:
        """Raise ClickException for unknown broker ids."""
        snapshot = await self.read_snapshot()
        if unknown := sorted(ids - snapshot.known_brokers):
            raise click.ClickException(
                f"there is no broker {' or '.join(map(str, unknown))}; the cluster has "
                f"{plural(snapshot.cluster.replicas, 'broker')}, counted from 0: strandline status"
            )

    async def change_cluster(self, edit: Callable[[dict[str, Any]], None], *, wait: bool) -> _SpecChange:
        """Apply `edit` to a copy of the Cluster's spec, store the result, and return the old and the new Cluster.

        `edit` runs again if another writer changes the spec in between. With a machine-readable output format, the new
        Cluster is also printed. A ClickException means that nothing was changed.

        This method never waits. It needs `wait` only to reject --wait for a stopped cluster before anything is written.
        """
        if wait and not self.running:
            raise click.ClickException(f"{self.not_running_message()}, or omit --wait; nothing was changed")
        name = await self._store.cluster_name(CLUSTER_NAME)

        async def attempt() -> _SpecChange:
            old = await self._cluster(name)
            spec = dict(old["spec"])
            edit(spec)
            new = old if spec == old["spec"] else await self._replace_spec(old, spec)
            self._print_if_machine_readable(new)
            return _SpecChange(Cluster.from_object(old), Cluster.from_object(new))

        try:
            return await retry_on_conflict(attempt, changed=(Conflict, NotFound))
        except ManifestError as error:
            raise click.ClickException(str(error)) from None
        except Conflict:
            raise click.ClickException(f"Cluster {name} is being modified concurrently; try again") from None

    async def _replace_spec(self, stored: Object, spec: dict[str, Any]) -> Object:
        """Check a new spec and write it. Raises Conflict if the stored spec has changed since it was read."""
        desired = Cluster.from_object(validate({**stored, "spec": spec}, stored))
        world = await read_world(self._store, desired.name)
        if problem := scale_down_problem(world, desired):
            raise click.ClickException(f"{problem}; nothing was changed")
        if warning := scale_down_warning(world, desired):
            warn(warning)
        return await self._store.patch_if(
            CLUSTER,
            desired.name,
            uid=stored["metadata"]["uid"],
            tests=[("/spec", stored["spec"])],
            operations=[{"op": "replace", "path": "/spec", "value": spec}],
        )

    async def follow(self, change: _SpecChange, *, wait: bool) -> None:
        """Report the controller's progress with a change, or say why the change cannot take effect yet.

        With `wait`, the call returns when the work is done. Without it, the call still waits for the plan, for at most
        `PLAN_TIMEOUT_S`, so that the user learns of a rejection. Raises ClickException.
        """
        if not self.running or change.new.suspended:
            obstacle = _SUSPENDED if self.running else self.not_running_message()
            if wait:
                raise click.ClickException(f"{obstacle}: the change is stored and takes effect then")
            self.report(f"{obstacle}: the change takes effect then")
            return
        await self._follow_controller(change, wait=wait)

    async def _follow_controller(self, change: _SpecChange, *, wait: bool) -> None:
        started_s = time.monotonic()
        snapshot = await self.read_snapshot()
        # A rejection that exists already may predate this change, and its cause may be gone. It is believed only after
        # the controller has had time to retry. A new or changed rejection is believed at once.
        earlier_rejection = snapshot.rejected_rebalance
        last_line = ""
        while remaining_work := snapshot.unfinished():
            waited_s = time.monotonic() - started_s
            rejected = snapshot.rejected_rebalance
            if rejected is not None and (rejected != earlier_rejection or waited_s > REJECTION_RETRY_S):
                await self._handle_rejection(change, snapshot, wait=wait)
                return
            has_plan = any(rebalance.plan for rebalance in snapshot.active_rebalances)
            if not wait and (has_plan or waited_s > PLAN_TIMEOUT_S):
                self.report(f"{remaining_work}; follow the progress with: strandline status")
                return
            if wait and remaining_work != last_line:
                self.report(remaining_work)
                last_line = remaining_work
            await self._pause()
            snapshot = await self.read_snapshot()
        self.report("done")

    async def _handle_rejection(self, change: _SpecChange, snapshot: Snapshot, *, wait: bool) -> None:
        """React to a rejection of the automatic Rebalance that should empty brokers.

        - If this command has drained or removed further brokers, its change is reverted and the command fails.
        - Otherwise an earlier command has requested the emptying, and that request stays. This command fails if it was
          to wait for the result or has changed nothing. If it has made an unrelated change, it only warns.

        The request also stays if it cannot be reverted because the spec has changed again. The command then fails too.
        """
        assert snapshot.rejected_rebalance is not None
        reason = snapshot.rejected_rebalance.status.get("message")
        is_caused_by_change = empties_more(change.old, change.new)
        if is_caused_by_change:
            is_reverted = await self._revert(change)
            if is_reverted:
                raise click.ClickException(f"{reason}; the change was reverted")
        message = f"{reason}. The request to empty these brokers stays in force; to withdraw it: {snapshot.undo_commands}"
        if wait or is_caused_by_change or change.old.spec == change.new.spec:
            raise click.ClickException(message)
        warn(message)

    async def _revert(self, change: _SpecChange) -> bool:
        """Restore the old spec. Return False if the Cluster has changed again in the meantime."""
        operations = [{"op": "replace", "path": "/spec", "value": change.old.spec}]
        tests = [("/spec", change.new.spec)]
        try:
            await self._store.patch_if(
                CLUSTER, change.new.name, uid=change.new.uid, tests=tests, operations=operations
            )
        except Conflict, NotFound:
            return False
        return True

    async def _pause(self) -> None:
        """Wait until the next poll. Raises ClickException if the cluster has stopped."""
        await asyncio.sleep(POLL_INTERVAL_S)
        if not self.running:
            raise click.ClickException(
                "`strandline dev` has stopped; the change resumes when it is started again"
            )

    # -- Rebalances ----------------------------------------------------------------------------------------------------

    async def preview_rebalance(self, leaving: frozenset[int]) -> None:
        """Print the plan that would balance the brokers and empty the `leaving` ones."""
        await self.check_brokers(leaving)
        rebalance = await self._request_plan(RebalanceMode.DRY_RUN, leaving)
        stored = await self._store.get(REBALANCE, rebalance.name)
        if self._print_if_machine_readable(stored):
            return
        await self._report_plan(rebalance)
        if rebalance.plan and not leaving:
            self.report("execute it with: strandline rebalance --run")

    async def run_rebalance(self) -> None:
        """Start a Rebalance, and print its plan and its progress. Raises ClickException unless it completes."""
        rebalance = await self._request_plan(RebalanceMode.RUN, leaving=frozenset())
        await self._report_plan(rebalance)
        rebalance = await self._follow_rebalance(rebalance)
        phase = rebalance.status.get("phase", "")
        self.report(f"{phase}: {rebalance.status.get('message', '')}")
        self._print_if_machine_readable(await self._store.get(REBALANCE, rebalance.name))
        if phase != "Done":
            raise click.ClickException(
                "the plan was not completed; start again with: strandline rebalance --run"
            )

    async def _request_plan(self, mode: RebalanceMode, leaving: frozenset[int]) -> Rebalance:
        """Create a Rebalance, and return it once it has a plan. Raises ClickException if the controller rejects it."""
        cluster_name = await self._store.cluster_name(CLUSTER_NAME)
        created = await self._create_rebalance(_new_rebalance(cluster_name, mode, leaving))
        rebalance = await self._wait_until(
            created, lambda latest: latest.plan is not None or is_rejected(latest)
        )
        if is_rejected(rebalance):
            # The controller retries a rejected Rebalance, so it could start after this command has failed.
            with contextlib.suppress(Conflict, NotFound):
                await self._store.delete_if(REBALANCE, rebalance.name, uid=rebalance.uid)
            raise click.ClickException(rebalance.status.get("message", ""))
        return rebalance

    async def _report_plan(self, rebalance: Rebalance) -> None:
        leases = (await self.read_snapshot()).leases.values()
        replica_bytes = await asyncio.to_thread(bytes_to_copy, leases) if rebalance.plan else {}
        self.report("\n".join(_describe_plan(rebalance, replica_bytes)))

    async def _follow_rebalance(self, rebalance: Rebalance) -> Rebalance:
        """Print each change of a Rebalance's progress, and return the Rebalance when it has ended."""
        last_line = ""
        while True:
            snapshot = await self.read_snapshot()
            rebalance = _latest_version(rebalance, snapshot)
            if rebalance.ended:
                return rebalance
            line = summary.rebalance_line(rebalance, snapshot.slices)
            if line != last_line:
                self.report(line)
                last_line = line
            await self._pause()

    async def _create_rebalance(self, obj: Object) -> Rebalance:
        """Create a Rebalance in place of the previous one of the same name.

        The command uses one fixed name for dry runs and one for real runs, so old objects do not pile up. Raises
        ClickException if the previous Rebalance is still moving partitions.
        """
        name = obj["metadata"]["name"]

        async def attempt() -> Rebalance:
            with contextlib.suppress(NotFound):
                old = await self._store.get(REBALANCE, name)
                previous = Rebalance.from_object(old)
                if previous.mode is not RebalanceMode.DRY_RUN and not previous.ended:
                    raise click.ClickException(
                        "partitions are being moved already: strandline status shows the progress, strandline rebalance "
                        "--cancel stops it"
                    )
                await self._store.delete_if(REBALANCE, name, uid=previous.uid)
            return Rebalance.from_object(await self._store.create(REBALANCE, obj))

        return await retry_on_conflict(attempt, changed=(AlreadyExists, Conflict, NotFound))

    async def _wait_until(self, rebalance: Rebalance, is_reached: Callable[[Rebalance], bool]) -> Rebalance:
        """Poll a Rebalance until `is_reached` is true for it, and return that version."""
        while True:
            rebalance = _latest_version(rebalance, await self.read_snapshot())
            if is_reached(rebalance):
                return rebalance
            await self._pause()

    async def cancel_rebalance(self) -> None:
        """Cancel the active Rebalance, unless the controller created it to drain brokers."""
        rebalance = _choose_rebalance_to_cancel(await self.read_snapshot())
        operations = [{"op": "add", "path": "/spec/mode", "value": RebalanceMode.CANCEL.value}]
        await self._store.patch_if(
            REBALANCE, rebalance.name, uid=rebalance.uid, tests=[], operations=operations
        )
        rebalance = await self._wait_until(rebalance, lambda latest: latest.ended)
        self.report(rebalance.status.get("message", ""))
        self._print_if_machine_readable(await self._store.get(REBALANCE, rebalance.name))


def _new_rebalance(cluster_name: str, mode: RebalanceMode, leaving: frozenset[int]) -> Object:
    spec: dict[str, Any] = {"clusterRef": {"name": cluster_name}, "mode": mode.value}
    if leaving:
        spec["leavingBrokers"] = sorted(leaving)
    suffix = "run" if mode is RebalanceMode.RUN else "dry-run"
    return new_object(REBALANCE, f"{cluster_name}-{suffix}", spec)


def _latest_version(rebalance: Rebalance, snapshot: Snapshot) -> Rebalance:
    """Return a Rebalance as the snapshot has it. Raises ClickException if it has been deleted or replaced."""
    for candidate in snapshot.rebalances:
        if candidate.uid == rebalance.uid:
            return candidate
    raise click.ClickException(
        f"Rebalance {rebalance.name} was deleted; moves that have started will continue"
    )


def _choose_rebalance_to_cancel(snapshot: Snapshot) -> Rebalance:
    """Return the first active Rebalance that the user may cancel. Raises ClickException if there is none.

    An automatic Rebalance that empties brokers follows from the Cluster's spec. The user must change that spec instead,
    so the error names the commands for it.
    """
    active = snapshot.active_rebalances
    if not active:
        raise click.ClickException("no partitions are being moved that could be cancelled: strandline status")
    for candidate in active:
        is_automatic_drain = summary.is_automatic(candidate) and bool(candidate.leaving)
        if not is_automatic_drain:
            return candidate
    leaving = active[0].leaving
    verb = "is" if len(leaving) == 1 else "are"
    raise click.ClickException(
        f"{name_brokers(leaving)} {verb} being emptied; to cancel that: {snapshot.undo_commands}"
    )


def _describe_plan(rebalance: Rebalance, replica_bytes: Mapping[Partition, int]) -> Iterator[str]:
    """Yield the table of moves, the table of loads and the summary."""
    if rebalance.plan:
        yield format_table(MOVE_COLUMNS, [move_row(move, replica_bytes) for move in rebalance.plan])
    if loads := rebalance.status.get("load"):
        rows = [(str(load["broker"]), f"{load['before']} %", f"{load['after']} %") for load in loads]
        yield format_table(LOAD_COLUMNS, rows)
    yield summary.plan_line(rebalance)


def move_row(move: Move, replica_bytes: Mapping[Partition, int]) -> summary.Row:
    """Return the cells of a move for `MOVE_COLUMNS`.

    `replica_bytes` has the bytes that one new replica of each partition must copy. A partition that it lacks is shown
    with "?", unless the move adds no replica and therefore copies nothing.
    """
    new_replicas = set(move.after).difference(move.before)
    bytes_each = replica_bytes.get((move.topic, move.partition)) if new_replicas else 0
    to_copy = "?" if bytes_each is None else size(bytes_each * len(new_replicas))
    before = ",".join(map(str, move.before))
    after = ",".join(map(str, move.after))
    return f"{move.topic}-{move.partition}", before, after, to_copy, move.reason


def bytes_to_copy(leases: Iterable[BrokerLease]) -> dict[Partition, int]:
    """Return the bytes that a new replica of each partition must copy, as its leader reports them over HTTP.

    Records that are already in the bucket do not count, because a new replica does not copy them. The sizes are only
    for display, so the partitions of a broker that does not respond are left out. The call blocks.
    """
    replica_bytes: dict[Partition, int] = {}
    for lease in leases:
        report = get_json(lease, "/v1/partitions", HTTP_TIMEOUT_S) or {}
        for replica in report.get("partitions", ()):
            if replica["role"] == "leader":
                replica_bytes[replica["topic"], replica["partition"]] = _untiered_bytes(replica)
    return replica_bytes


def _untiered_bytes(replica: Mapping[str, Any]) -> int:
    """Return the bytes of a replica that are not in the bucket, or its whole size if the broker does not report them."""
    unprotected_bytes: int = replica.get("tier", {}).get("unprotectedBytes", -1)
    if unprotected_bytes >= 0:
        return unprotected_bytes
    return int(replica["sizeBytes"])
