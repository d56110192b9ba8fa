"""`strandline scale`, `cordon`, `drain`, `uncordon` and `rebalance`.

The first four commands patch the Cluster, and `rebalance` creates a Rebalance, as a user would with kubectl. The
controller in `strandline dev` does the work whether or not the command waits. Progress is read from the store.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from strandline_cli.client.connection import names_of
from strandline_cli.commands.inspect import read_slices, store_options, with_store
from strandline_cli.output import MACHINE_FORMATS, format_table, print_object
from strandline_cli.store import summary
from strandline_cli.store.apply_plan import ANNOTATION_SOURCE
from strandline_cli.store.layout import CLUSTER_NAME, INTERNAL_LISTENER, DataDir
from strandline_cli.store.scale_check import empties_more, scale_down_problem, scale_down_warning
from strandline_cli.store.stored_cluster import read_world
from strandline_cluster import transitions
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    LEASE,
    REBALANCE,
    BrokerLease,
    BrokerPhase,
    Cluster,
    ClusterState,
    Move,
    Object,
    PartitionSet,
    Rebalance,
    RebalanceMode,
    http_endpoint,
    new_object,
)
from strandline_cluster.reasons import Reason
from strandline_cluster.sqlite_store import SqliteStore
from strandline_cluster.store import AlreadyExists, Conflict, NotFound, retry_on_conflict
from strandline_cluster.validation.manifests import validate
from strandline_cluster.validation.quantity import size
from strandline_cluster.validation.schema import ManifestError

POLL_INTERVAL_S = 0.3
# Without --wait, stop waiting for a plan after this time, because the controller may be waiting for brokers.
PLAN_TIMEOUT_S = 15.0
# The controller retries a rejected plan after ten seconds.
REJECTION_RETRY_S = 12.0
HTTP_TIMEOUT_S = 3.0
MOVE_COLUMNS = ("PARTITION", "FROM", "TO", "TO-COPY", "REASON")
_SUSPENDED = "the cluster is suspended; wake it by applying its Cluster with suspended: false"
LOAD_COLUMNS = ("BROKER", "LOAD-BEFORE", "LOAD-AFTER")
_BROKER = re.compile(r"(?:(?:broker|node)s?[-/ ]?)?([0-9]{1,4})", re.IGNORECASE)
_NUMBERS = ("zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten")


def broker_ids(text: str) -> frozenset[int]:
    """Parse broker ids such as `3`, `3,4` or `broker-3`. Raises BadParameter."""
    found = [_BROKER.fullmatch(word) for word in re.split(r"[,\s]+", text.strip()) if word]
    if not found or None in found:
        raise click.BadParameter(f"{text!r} is not a broker id; give a number, or several as in 3,4")
    return frozenset(int(match[1]) for match in found if match is not None)


class _Count(click.IntRange):
    """A number of brokers, in digits or as a word."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse the argument."""
        word = str(value).lower()
        return super().convert(_NUMBERS.index(word) if word in _NUMBERS else value, param, ctx)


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
@click.argument("words", nargs=-1, metavar="BROKERS")
@click.option("--replicas", "--brokers", type=_COUNT, hidden=True)
@_wait_option
@store_options
def scale(words: Sequence[str], replicas: int | None, *, wait: bool, output: str, data_dir: Path) -> None:
    """Change the number of brokers of a running or stopped cluster.

    Partitions are rebalanced onto new brokers. When scaling down, the brokers with the highest ids are drained first.
    """
    # Also accept kubectl's form: `scale cluster demo --replicas 5`.
    rest = list(words)
    wanted = replicas or (_COUNT.convert(rest.pop(), None, click.get_current_context()) if rest else None)
    if wanted is None or not _names_the_cluster(rest):
        raise click.UsageError("give the number of brokers, for example: strandline scale 5")

    async def run(store: SqliteStore) -> None:
        session = _Session(store, DataDir(data_dir), output)
        old, new = await session.change_cluster(lambda spec: spec.update(replicas=wanted), wait=wait)
        session.report(_scaled(old, new))
        if source := (new.meta.annotations.get(ANNOTATION_SOURCE) if old.replicas != wanted else None):
            session.warn(
                f"{source} in the --manifests directory declares the cluster too; its replicas take effect at the "
                "next start: change it there"
            )
        await session.follow(old, new, wait=wait)

    with_store(data_dir, run)


def _names_the_cluster(words: Sequence[str]) -> bool:
    """Return whether the words only name the scale target, as in `cluster demo`, `cluster/demo` or `brokers`."""
    return not words or (
        len(words) <= 2 and re.match(r"(cluster|broker)s?(\.[\w.]+)?(/|$)", words[0].lower()) is not None
    )


def _scaled(old: Cluster, new: Cluster) -> str:
    if old.replicas == new.replicas:
        return f"cluster {new.name} has {_count(new.replicas)} already, or is scaling to that number"
    line = f"cluster {new.name}: {old.replicas} -> {_count(new.replicas)}"
    changed = summary.brokers_text(range(*sorted((old.replicas, new.replicas))))
    if new.replicas < old.replicas:
        return f"{line}; {changed} first hand{'s' * (old.replicas - new.replicas == 1)} over all partitions"
    if not new.rebalance_automatic:
        return f"{line}; partitions move to {changed} with: strandline rebalance --run"
    return f"{line}; partitions spread to {changed}"


def _count(brokers: int) -> str:
    return f"{brokers} broker{'s' * (brokers != 1)}"


@click.command()
@_brokers_argument
@store_options
def cordon(brokers: Sequence[frozenset[int]], output: str, data_dir: Path) -> None:
    """Stop assigning new partitions to brokers. They keep their current partitions. Undo with `uncordon`."""

    def change(spec: dict[str, Any], ids: frozenset[int]) -> None:
        _add(spec, "cordonedBrokers", ids)

    _change_brokers(brokers, change, "take no new partitions", output, data_dir)


@click.command()
@_brokers_argument
@_wait_option
@store_options
def drain(brokers: Sequence[frozenset[int]], *, wait: bool, output: str, data_dir: Path) -> None:
    """Move all partitions off brokers without stopping them. Undo with `uncordon`."""

    def change(spec: dict[str, Any], ids: frozenset[int]) -> None:
        _add(spec, "drainedBrokers", ids)

    _change_brokers(brokers, change, "hand over all partitions and keep running", output, data_dir, wait=wait)


@click.command()
@_brokers_argument
@_wait_option
@store_options
def uncordon(brokers: Sequence[frozenset[int]], *, wait: bool, output: str, data_dir: Path) -> None:
    """Assign partitions to brokers again after `cordon` or `drain`."""

    def change(spec: dict[str, Any], ids: frozenset[int]) -> None:
        for key in ("cordonedBrokers", "drainedBrokers"):
            if left := sorted(set(spec.pop(key, ())) - ids):
                spec[key] = left

    _change_brokers(brokers, change, "take partitions again", output, data_dir, wait=wait)


def _add(spec: dict[str, Any], key: str, ids: frozenset[int]) -> None:
    spec[key] = sorted(ids.union(spec.get(key) or ()))


def _change_brokers(
    brokers: Sequence[frozenset[int]],
    change: Callable[[dict[str, Any], frozenset[int]], None],
    effect: str,
    output: str,
    data_dir: Path,
    *,
    wait: bool = False,
) -> None:
    ids = frozenset().union(*brokers)

    async def run(store: SqliteStore) -> None:
        session = _Session(store, DataDir(data_dir), output)
        await session.check_brokers(ids)
        old, new = await session.change_cluster(lambda spec: change(spec, ids), wait=wait)
        text = summary.brokers_text(ids)
        session.report(f"{text} {effect if len(ids) > 1 else _singular(effect)}")
        await session.follow(old, new, wait=wait)

    with_store(data_dir, run)


def _singular(effect: str) -> str:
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
            raise click.ClickException(session.not_running())
        if (await session.read_snapshot()).cluster.suspended:
            raise click.ClickException(_SUSPENDED)
        if cancel:
            await session.cancel()
            return
        await session.check_brokers(leaving or frozenset())
        mode = RebalanceMode.RUN if run else RebalanceMode.DRY_RUN
        await session.plan(mode, leaving or frozenset())

    with_store(data_dir, work)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot of the objects that scaling involves."""

    cluster: Cluster
    state: ClusterState | None
    leases: Mapping[int, BrokerLease]
    rebalances: Sequence[Rebalance]
    slices: Sequence[PartitionSet]

    @property
    def running_brokers(self) -> frozenset[int]:
        """The brokers whose Leases report that they are running."""
        return frozenset(
            lease.broker_id
            for lease in self.leases.values()
            if lease.held and lease.state is BrokerPhase.RUNNING
        )

    @property
    def brokers_to_empty(self) -> frozenset[int]:
        """The brokers that the Cluster's spec drains or removes."""
        known = self.leases.keys() | (self.state.leaving.keys() if self.state is not None else set())
        return self.cluster.drained | {broker_id for broker_id in known if broker_id >= self.cluster.replicas}

    @property
    def rejected_rebalance(self) -> Rebalance | None:
        """The automatic Rebalance for these brokers, if the controller has rejected it."""
        return next(
            (
                rebalance
                for rebalance in self.rebalances
                if _is_rejected(rebalance)
                and summary.is_automatic(rebalance)
                and rebalance.leaving == self.brokers_to_empty
            ),
            None,
        )

    @property
    def undo_commands(self) -> str:
        """The commands that cancel the drain or removal."""
        commands = []
        if leaving := self.brokers_to_empty - set(range(self.cluster.replicas)):
            commands.append(f"strandline scale {max(leaving) + 1}")
        if self.cluster.drained:
            commands.append(f"strandline uncordon {' '.join(map(str, sorted(self.cluster.drained)))}")
        return "; ".join(commands)

    def unfinished(self) -> str:
        """Describe the remaining work, or return an empty string if brokers and partitions match the Cluster's spec."""
        cluster = self.cluster
        wanted = frozenset(range(cluster.replicas))
        active = [rebalance for rebalance in self.rebalances if summary.is_active(rebalance)]
        if active:
            return summary.rebalance_line(active[0], self.slices)
        if missing := wanted - self.running_brokers:
            why = summary.condition(cluster.status, Reason.WAITING_FOR_BROKERS).get("message", "")
            return f"waiting for {summary.brokers_text(missing)} to serve{f'; {why}' if why else ''}"
        visible = summary.partitions(slice_ for slice_ in self.slices if not slice_.deleting)
        if full := self.brokers_to_empty & {
            b for _, _, state in visible for b in transitions.target_of(state)
        }:
            return f"planning how to empty {summary.brokers_text(full)}"
        hidden = summary.partitions(slice_ for slice_ in self.slices if slice_.deleting)
        if full := self.brokers_to_empty & {b for _, _, state in hidden for b in state.replicas}:
            reported = summary.condition(cluster.status, Reason.REBALANCING).get("message", "")
            return (
                reported
                if "deleted topics" in reported
                else f"moving deleted topics off {summary.brokers_text(full)}"
            )
        if leaving := self.brokers_to_empty - cluster.drained:
            return f"waiting for {summary.brokers_text(leaving)} to stop"
        spread_over = self.state.spread_over if self.state is not None else None
        new = (
            wanted - cluster.drained - cluster.cordoned - (spread_over if spread_over is not None else wanted)
        )
        if new and cluster.rebalance_automatic:
            return f"planning which partitions move to {summary.brokers_text(new)}"
        moving = len(summary.reassignments(self.slices))
        return f"{moving} partition{'s' * (moving != 1)} being moved" if moving else ""


class _Session:
    """The store access and output of one scaling command."""

    def __init__(self, store: SqliteStore, layout: DataDir, output: str) -> None:
        self._store = store
        self._layout = layout
        self._output = output

    @property
    def running(self) -> bool:
        """Whether `strandline dev` is running. Changes take effect only while it runs."""
        return self._layout.in_use()

    def not_running(self) -> str:
        """Return the message for a stopped cluster."""
        return f"the cluster is not running; start it with: strandline dev --data-dir {self._layout.path}"

    def report(self, text: str) -> None:
        """Print a progress line. With a machine-readable output format, it goes to standard error."""
        click.echo(text, err=self._output in MACHINE_FORMATS)

    def _print(self, obj: Object) -> bool:
        return print_object(self._output, obj, [f"{obj['kind'].lower()}/{obj['metadata']['name']}"])

    def warn(self, text: str) -> None:
        """Print a warning."""
        click.echo(f"warning: {text}", err=True)

    async def read_snapshot(self) -> Snapshot:
        """Read a snapshot. Raises ClickException if the Cluster does not exist yet."""
        name = await self._store.cluster_name(CLUSTER_NAME)
        states = [ClusterState.from_object(obj) for obj in (await self._store.list(CLUSTER_STATE))[0]]
        leases = summary.read_leases((await self._store.list(LEASE))[0])
        return Snapshot(
            cluster=Cluster.from_object(await self._cluster(name)),
            state=next((state for state in states if state.cluster == name), None),
            leases={lease.broker_id: lease for lease in leases},
            rebalances=[Rebalance.from_object(obj) for obj in (await self._store.list(REBALANCE))[0]],
            slices=await read_slices(self._store),
        )

    async def _cluster(self, name: str) -> Object:
        try:
            return await self._store.get(CLUSTER, name)
        except NotFound:
            raise click.ClickException(f"there is no Cluster {name} yet; {self.not_running()}") from None

    async def check_brokers(self, ids: frozenset[int]) -> None:
        """Raise ClickException for unknown broker ids."""
        snapshot = await self.read_snapshot()
        known = (
            snapshot.leases.keys()
            | snapshot.cluster.cordoned
            | snapshot.cluster.drained
            | set(range(snapshot.cluster.replicas))
        )
        if unknown := sorted(ids - known):
            raise click.ClickException(
                f"there is no broker {' or '.join(map(str, unknown))}; the cluster has "
                f"{_count(snapshot.cluster.replicas)}, counted from 0: strandline status"
            )

    async def change_cluster(
        self, change: Callable[[dict[str, Any]], None], *, wait: bool
    ) -> tuple[Cluster, Cluster]:
        """Change the Cluster's spec and return the old and new Cluster. A ClickException means that nothing changed."""
        if wait and not self.running:
            raise click.ClickException(f"{self.not_running()}, or omit --wait; nothing was changed")
        name = await self._store.cluster_name(CLUSTER_NAME)

        async def attempt() -> tuple[Object, Object]:
            old = await self._cluster(name)
            spec = dict(old["spec"])
            change(spec)
            if spec == old["spec"]:
                return old, old
            wanted = Cluster.from_object(validate({**old, "spec": spec}, old))
            world = await read_world(self._store, name)
            if problem := scale_down_problem(world, wanted):
                raise click.ClickException(f"{problem}; nothing was changed")
            if warning := scale_down_warning(world, wanted):
                self.warn(warning)
            operations = [{"op": "replace", "path": "/spec", "value": spec}]
            tests = [("/spec", old["spec"])]
            new = await self._store.patch_if(
                CLUSTER, name, uid=old["metadata"]["uid"], tests=tests, operations=operations
            )
            return old, new

        try:
            old, new = await retry_on_conflict(attempt, changed=(Conflict, NotFound))
        except ManifestError as error:
            raise click.ClickException(str(error)) from None
        except Conflict:
            raise click.ClickException(f"Cluster {name} is being modified concurrently; try again") from None
        self._print(new)
        return Cluster.from_object(old), Cluster.from_object(new)

    async def follow(self, old: Cluster, new: Cluster, *, wait: bool) -> None:
        """Report the progress of a change until it completes or, without `wait`, until it has a plan."""
        if not self.running or new.suspended:
            obstacle = _SUSPENDED if self.running else self.not_running()
            if wait:
                raise click.ClickException(f"{obstacle}: the change is stored and takes effect then")
            self.report(f"{obstacle}: the change takes effect then")
            return
        started_s = time.monotonic()
        snapshot = await self.read_snapshot()
        # An existing rejection may be stale, so wait for the controller's retry before reporting it.
        previous = snapshot.rejected_rebalance
        last_line = ""
        while text := snapshot.unfinished():
            waited_s = time.monotonic() - started_s
            rejected = snapshot.rejected_rebalance
            if rejected is not None and (rejected != previous or waited_s > REJECTION_RETRY_S):
                await self._report_rejection(old, new, snapshot, wait=wait)
                return
            planned = any(
                summary.is_active(rebalance) and rebalance.plan for rebalance in snapshot.rebalances
            )
            if not wait and (planned or waited_s > PLAN_TIMEOUT_S):
                self.report(f"{text}; follow the progress with: strandline status")
                return
            if wait and text != last_line:
                self.report(text)
                last_line = text
            await self._pause()
            snapshot = await self.read_snapshot()
        self.report("done")

    async def _report_rejection(self, old: Cluster, new: Cluster, snapshot: Snapshot, *, wait: bool) -> None:
        """Revert a change that the controller rejects. Raises ClickException unless an earlier change is the cause."""
        assert snapshot.rejected_rebalance is not None
        reason = snapshot.rejected_rebalance.status.get("message")
        if empties_more(old, new):
            operations = [{"op": "replace", "path": "/spec", "value": old.spec}]
            with contextlib.suppress(Conflict, NotFound):
                await self._store.patch_if(
                    CLUSTER, new.name, uid=new.uid, tests=[("/spec", new.spec)], operations=operations
                )
                raise click.ClickException(f"{reason}; the change was reverted")
        message = f"{reason}. The request to empty these brokers stays in force; to withdraw it: {snapshot.undo_commands}"
        if wait or old.spec == new.spec or empties_more(old, new):
            raise click.ClickException(message)
        self.warn(message)

    async def _pause(self) -> None:
        await asyncio.sleep(POLL_INTERVAL_S)
        if not self.running:
            raise click.ClickException(
                "`strandline dev` has stopped; the change resumes when it is started again"
            )

    # -- Rebalances ----------------------------------------------------------------------------------------------------

    async def plan(self, mode: RebalanceMode, leaving: frozenset[int]) -> None:
        """Create a Rebalance and print its plan. In Run mode, also print its progress."""
        cluster = (await self.read_snapshot()).cluster.name
        name = f"{cluster}-{'run' if mode is RebalanceMode.RUN else 'dry-run'}"
        spec: dict[str, Any] = {"clusterRef": {"name": cluster}, "mode": mode.value}
        if leaving:
            spec["leavingBrokers"] = sorted(leaving)
        uid = await self._create_rebalance(new_object(REBALANCE, name, spec))
        rebalance, snapshot = await self._wait_until(
            name, uid, lambda rebalance: rebalance.plan is not None or _is_rejected(rebalance)
        )
        if _is_rejected(rebalance):
            # The controller retries a rejected Rebalance, so it could start after this command has failed.
            with contextlib.suppress(Conflict, NotFound):
                await self._store.delete_if(REBALANCE, name, uid=uid)
            raise click.ClickException(rebalance.status.get("message", ""))
        assert rebalance.plan is not None
        copied = await asyncio.to_thread(bytes_to_copy, snapshot.leases.values()) if rebalance.plan else {}
        if mode is RebalanceMode.DRY_RUN and self._print(await self._store.get(REBALANCE, name)):
            return
        if rebalance.plan:
            self.report(format_table(MOVE_COLUMNS, [move_row(move, copied) for move in rebalance.plan]))
        if load := rebalance.status.get("load"):
            rows = [(str(row["broker"]), f"{row['before']} %", f"{row['after']} %") for row in load]
            self.report(format_table(LOAD_COLUMNS, rows))
        self.report(summary.plan_line(rebalance))
        if mode is RebalanceMode.DRY_RUN:
            if rebalance.plan and not leaving:
                self.report("execute it with: strandline rebalance --run")
            return
        last_line = ""

        def show(rebalance: Rebalance, snapshot: Snapshot) -> None:
            nonlocal last_line
            line = summary.rebalance_line(rebalance, snapshot.slices)
            if line != last_line and not rebalance.ended:
                self.report(line)
            last_line = line

        rebalance, _ = await self._wait_until(name, uid, lambda rebalance: rebalance.ended, show)
        self.report(f"{rebalance.status.get('phase', '')}: {rebalance.status.get('message', '')}")
        self._print(await self._store.get(REBALANCE, name))
        if rebalance.status.get("phase") != "Done":
            raise click.ClickException(
                "the plan was not completed; start again with: strandline rebalance --run"
            )

    async def _create_rebalance(self, obj: Object) -> str:
        """Create a Rebalance, replacing the previous one of the same name, and return its UID."""
        name = obj["metadata"]["name"]

        async def attempt() -> str:
            with contextlib.suppress(NotFound):
                old = await self._store.get(REBALANCE, name)
                previous = Rebalance.from_object(old)
                if previous.mode is not RebalanceMode.DRY_RUN and not previous.ended:
                    raise click.ClickException(
                        "partitions are being moved already: strandline status shows the progress, strandline rebalance "
                        "--cancel stops it"
                    )
                await self._store.delete_if(REBALANCE, name, uid=previous.uid)
            created = await self._store.create(REBALANCE, obj)
            uid: str = created["metadata"]["uid"]
            return uid

        return await retry_on_conflict(attempt, changed=(AlreadyExists, Conflict, NotFound))

    async def _wait_until(
        self,
        name: str,
        uid: str,
        reached: Callable[[Rebalance], bool],
        show: Callable[[Rebalance, Snapshot], None] = lambda rebalance, snapshot: None,
    ) -> tuple[Rebalance, Snapshot]:
        """Poll until `reached` is true for the Rebalance, and return it with the last snapshot."""
        while True:
            snapshot = await self.read_snapshot()
            rebalance = next(
                (
                    rebalance
                    for rebalance in snapshot.rebalances
                    if rebalance.name == name and rebalance.uid == uid
                ),
                None,
            )
            if rebalance is None:
                raise click.ClickException(
                    f"Rebalance {name} was deleted; moves that have started will continue"
                )
            show(rebalance, snapshot)
            if reached(rebalance):
                return rebalance, snapshot
            await self._pause()

    async def cancel(self) -> None:
        """Cancel the active Rebalance, unless the controller created it to drain brokers."""
        snapshot = await self.read_snapshot()
        active = [rebalance for rebalance in snapshot.rebalances if summary.is_active(rebalance)]
        chosen = next(
            (
                rebalance
                for rebalance in active
                if not (summary.is_automatic(rebalance) and rebalance.leaving)
            ),
            None,
        )
        if chosen is None:
            raise click.ClickException(_explain_no_cancel(snapshot, active))
        operations = [{"op": "add", "path": "/spec/mode", "value": RebalanceMode.CANCEL.value}]
        await self._store.patch_if(REBALANCE, chosen.name, uid=chosen.uid, tests=[], operations=operations)
        rebalance, _ = await self._wait_until(chosen.name, chosen.uid, lambda rebalance: rebalance.ended)
        self.report(rebalance.status.get("message", ""))
        self._print(await self._store.get(REBALANCE, chosen.name))


def _is_rejected(rebalance: Rebalance) -> bool:
    return rebalance.status.get("phase") == "Refused"


def _explain_no_cancel(snapshot: Snapshot, active: Sequence[Rebalance]) -> str:
    """Explain why nothing can be cancelled, and what to do instead."""
    if not active:
        return "no partitions are being moved that could be cancelled: strandline status"
    emptied = active[0].leaving
    what = f"{summary.brokers_text(emptied)} {'is' if len(emptied) == 1 else 'are'} being emptied"
    return f"{what}; to cancel that: {snapshot.undo_commands}"


def move_row(move: Move, copied: Mapping[tuple[str, int], int]) -> summary.Row:
    """Return the table row of a move. `copied` has the bytes per new replica, for the partitions where that is known."""
    new = len(set(move.after).difference(move.before))
    count = copied.get((move.topic, move.partition))
    to_copy = "0 B" if new == 0 else "?" if count is None else size(count * new)
    before, after = (",".join(map(str, ids)) for ids in (move.before, move.after))
    return f"{move.topic}-{move.partition}", before, after, to_copy, move.reason


def bytes_to_copy(leases: Iterable[BrokerLease]) -> dict[tuple[str, int], int]:
    """Query the leaders for the bytes that a new replica of each partition must copy, excluding tiered data."""
    import json
    from urllib.request import ProxyHandler, build_opener

    opener = build_opener(ProxyHandler({}))
    found: dict[tuple[str, int], int] = {}
    for lease in leases:
        endpoint = http_endpoint(lease, INTERNAL_LISTENER) if lease.held else None
        if endpoint is None:
            continue
        host = f"[{endpoint.host}]" if ":" in endpoint.host else endpoint.host
        with contextlib.suppress(OSError, ValueError, KeyError):
            with opener.open(
                f"http://{host}:{endpoint.port}/v1/partitions", timeout=HTTP_TIMEOUT_S
            ) as response:
                rows = json.load(response)["partitions"]
            for row in rows:
                if row["role"] == "leader":
                    unprotected = row.get("tier", {}).get("unprotectedBytes", -1)
                    count = unprotected if unprotected >= 0 else row["sizeBytes"]
                    found[row["topic"], row["partition"]] = count
    return found
