"""`strandline topics copy --bucket`: copies a topic from a bucket into a running cluster.

1. Look at the new topic. If an interrupted run has created it, its `mirror.source` names the state to continue with.
2. Plan the restore of the one topic, and print that plan. A dry run takes only this step.
3. Download the topic into a private directory, and start a drill's broker on it (`drill.broker`).
4. Copy the topic from that broker, as from any other cluster.
5. Remove the broker, the directory, and the checkpoints of the copy.

After SIGKILL, the broker stops by itself, and the next copy or drill removes the directory.
"""

import asyncio
import contextlib
import random
import shutil
import signal
import tempfile
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple
from uuid import uuid4

import click

from strandline_backup.drill.scratch import compacted_bytes, complete_restore, start_timeout_s
from strandline_backup.restore.planning import RestorePlan
from strandline_backup.restore.procedure import Restore
from strandline_backup.restore.restorer import Progress
from strandline_backup.restore.source import SourceChangedError, StalledError
from strandline_backup.single_topic.report import (
    explain_stall,
    groups_without_offsets,
    plan_lines,
    plan_warnings,
)
from strandline_backup.single_topic.restore import Selection, TopicRestore
from strandline_backup.single_topic.state import RestoredState
from strandline_broker.seams.clock import SystemClock
from strandline_broker.seams.local_network import LocalNetwork
from strandline_cli.drill.broker import running_broker
from strandline_cli.drill.scratch_directory import ScratchDirectory, remove_abandoned_directories
from strandline_cli.output import safe, warn, warn_each
from strandline_cli.store.bucket import BucketChoice, opened
from strandline_cli.store.layout import DataDir
from strandline_client.errors import CommandError
from strandline_client.kafka.connections import open_connections
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.errors import RequestError
from strandline_client.text import note
from strandline_cluster.settings.mirroring import MIRROR_SOURCE, is_following
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_cluster.validation.quantity import size
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.stores.object_store import SourceFailed
from strandline_workers.mirror.topic_copy import CopyRequest, TopicCopier

_PROGRESS_INTERVAL_S: Final = 5.0
_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_RESUME_ADVICE: Final = "run the same command again to resume"


class _EarlierRun(NamedTuple):
    """What an interrupted run has left in the cluster of the copy."""

    state: RestoredState | None = None
    """The state with which it began, or None if the topic does not exist."""
    is_complete: bool = False
    """Whether the topic is writable, so that at most its checkpoints remain to be deleted."""
    is_finished: bool = False
    """Whether the checkpoints are deleted too. That run may have ended normally, or just before its exit."""


class BucketCopy:
    """One run of the command. `endpoint` is the cluster of the copy, or None for a dry run.

    `copy_topic` makes the copy from a running source, and prints its outcome.
    """

    def __init__(
        self,
        choice: BucketChoice,
        selection: Selection,
        request: CopyRequest,
        endpoint: Endpoint | None,
        copy_topic: Callable[[CopyRequest, TopicCopier], Awaitable[None]],
    ) -> None:
        self._choice = choice
        self._selection = selection
        self._request = request
        self._endpoint = endpoint
        self._copy_topic = copy_topic

    def run(self) -> None:
        """Take all steps. Raises ClickException and CommandError."""
        try:
            parent = Path(tempfile.gettempdir())
            remove_abandoned_directories(parent)
            directory = ScratchDirectory(parent, uuid4())
            try:
                # This also waits for the threads that still write to the directory.
                asyncio.run(_until_stopped(self._run_steps(directory.layout)))
            finally:
                directory.remove()
        except StalledError as error:
            raise CommandError(explain_stall(error, self._selection, self._request.name)) from error
        except SourceChangedError as error:
            raise CommandError(f"{error} during each attempt; read a fixed time with --as-of") from error
        except RequestError as error:
            raise CommandError(f"{error}; {_RESUME_ADVICE}") from error
        except FormatError as error:
            raise CommandError(f"{error}; `strandline tier verify --deep` shows all damage") from error
        except (OSError, StoreError, SourceFailed) as error:
            raise CommandError(f"{error}; set TMPDIR to a writable directory with enough space") from error

    async def _run_steps(self, layout: DataDir) -> None:
        earlier = await self._read_earlier_run()
        # Only an unfinished run overrides the selected time. After a finished one, the user may want another time.
        first_state = None if earlier.is_finished else earlier.state
        scratch_choice = BucketChoice(str(layout.bucket_dir), None, None, layout.path)
        store = SqliteStore(layout.store_file)
        try:
            async with opened(scratch_choice) as scratch, opened(self._choice) as bucket:
                topic_restore = TopicRestore(
                    bucket, self._selection, store, scratch, SystemClock(), first_state
                )
                if earlier.state is not None and earlier.is_complete:
                    await self._check_complete_copy(topic_restore, earlier.state)
                    await self._finish_complete_copy(earlier.state, is_finished=earlier.is_finished)
                    return
                restore, state = await topic_restore.run(
                    lambda restore: self._download(restore, layout), warn
                )
                if self._endpoint is None:
                    return
                await complete_restore(store, restore, SystemClock().now_ms())
            await self._serve_and_copy(layout, scratch_choice, store, restore.plan, state)
        finally:
            await store.close()

    def _copier(self, request: CopyRequest, source: Endpoint | None = None) -> TopicCopier:
        assert self._endpoint is not None, "a dry run uses no cluster"
        return TopicCopier(
            request, self._endpoint, LocalNetwork(), SystemClock(), random.SystemRandom(), source
        )

    async def _read_earlier_run(self) -> _EarlierRun:
        """Return how far an interrupted run has come. Raises CommandError if the name is taken."""
        if self._endpoint is None:
            return _EarlierRun()
        name = self._request.name
        with contextlib.closing(self._copier(self._request)) as copier:
            settings = await copier.check_name()
            if settings is None:
                return _EarlierRun()
            state = RestoredState.parse(settings.get(MIRROR_SOURCE, "").rpartition("/")[0])
            if state is None or self._selection.cluster_id not in (None, state.cluster_id):
                raise CommandError(f"the topic {name} exists already; choose another name")
            is_complete = not is_following(settings)
            if is_complete and not await copier.has_checkpoints():
                return _EarlierRun(state, is_complete, is_finished=True)
        note(f"{name} is an unfinished copy, so it continues with its first restored time, {state.time}")
        return _EarlierRun(state, is_complete)

    async def _check_complete_copy(self, topic_restore: TopicRestore, state: RestoredState) -> None:
        """Raise CommandError unless the complete copy has the source, the time and the groups that this run selects."""
        name, groups = self._request.name, self._request.groups

        async def check(restore: Restore) -> None:
            if not state.is_restored_by(restore.plan):
                raise _complete_copy_exists(name, state)
            without_offsets = groups_without_offsets(restore.plan, groups)
            with contextlib.closing(self._copier(self._request)) as copier:
                for old_name, new_name in groups.items():
                    if old_name not in without_offsets and not await copier.has_offsets(new_name):
                        raise _complete_copy_exists(name, state, f", but without offsets of group {new_name}")

        try:
            await topic_restore.run(check, warn)
        except StalledError:
            raise _complete_copy_exists(name, state) from None

    async def _finish_complete_copy(self, state: RestoredState, *, is_finished: bool) -> None:
        """Take the last step of a run whose topic has become writable, unless that run has taken it."""
        name = self._request.name
        if is_finished:
            # The checkpoints had the only record of where `--until` ended the copy.
            if self._request.until_ms is not None:
                raise _complete_copy_exists(name, state)
            click.echo(f"topic/{name} unchanged, a complete copy as of {state.time}")
            return
        with contextlib.closing(self._copier(self._request)) as copier:
            # Checkpoints that this user cannot delete do not prove an interruption.
            if await copier.delete_checkpoints():
                raise _complete_copy_exists(name, state)
        click.echo(f"topic/{name} created")

    async def _download(self, restore: Restore, layout: DataDir) -> None:
        """Print the plan, and download its objects. A dry run only checks that they exist."""
        groups = self._request.groups
        click.echo(safe("\n".join(plan_lines(restore.plan, groups))))
        warnings = list(plan_warnings(restore.plan, groups))
        warn_each(warnings)
        if self._endpoint is None:
            await restore.check_objects()
            return
        _check_space(restore.plan, layout.path)
        printer = asyncio.create_task(_print_progress(restore.progress))
        try:
            await restore.copy_objects()
        finally:
            printer.cancel()
        # Only the download finds damage inside an object.
        warn_each(warning for warning in plan_warnings(restore.plan, groups) if warning not in warnings)

    async def _serve_and_copy(
        self,
        layout: DataDir,
        scratch: BucketChoice,
        store: ClusterStore,
        plan: RestorePlan,
        state: RestoredState,
    ) -> None:
        (topic,) = plan.topics.topics
        request = replace(
            self._request,
            source=topic.keys.topic,
            restored_id=state.id,
            groups_without_offsets=len(groups_without_offsets(plan, self._request.groups)),
        )
        async with running_broker(layout, scratch, store) as broker:
            await broker.wait_until_serving(start_timeout_s(plan))
            try:
                with contextlib.closing(open_connections(lambda: broker.endpoint)) as connections:
                    await broker.lift_quotas(connections)
                await self._copy_topic(request, self._copier(request, broker.endpoint))
            except CommandError, RequestError:
                broker.check_running()  # An exit explains the failure better.
                raise
        with contextlib.closing(self._copier(request)) as copier:
            warn_each(await copier.delete_checkpoints())


def _complete_copy_exists(name: str, state: RestoredState, difference: str = "") -> CommandError:
    return CommandError(
        f"the topic {name} exists already, and is a complete copy as of {state.time}{difference}. That copy is done "
        "and needs no further run; for a different copy, choose another name"
    )


async def _until_stopped(steps: Coroutine[Any, Any, None]) -> None:
    """Run the steps, and cancel them at a signal, so that they clean up. A second signal of that kind exits at once."""
    task = asyncio.create_task(steps)

    def interrupt(number: signal.Signals) -> None:
        signal.signal(number, signal.SIG_DFL)
        task.cancel()

    for number in _STOP_SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
            asyncio.get_running_loop().add_signal_handler(number, interrupt, number)
    await asyncio.wait([task])
    if task.cancelled():
        raise CommandError(f"the copy was interrupted; {_RESUME_ADVICE}")
    task.result()


def _check_space(plan: RestorePlan, directory: Path) -> None:
    """Raise CommandError if the temporary cluster would fill the disk. Its broker keeps a compacted topic twice."""
    needed_bytes = sum(partition.object_bytes for partition in plan.copied_partitions) + compacted_bytes(plan)
    free_bytes = shutil.disk_usage(directory).free
    if needed_bytes > free_bytes:
        raise CommandError(
            f"the copy needs {size(needed_bytes)} of temporary space, but {tempfile.gettempdir()} has "
            f"{size(free_bytes)} free; set TMPDIR to a larger directory"
        )


async def _print_progress(progress: Progress) -> None:
    while True:
        await asyncio.sleep(_PROGRESS_INTERVAL_S)
        click.echo(f"downloaded {size(progress.bytes)} of {size(progress.bytes_total)}", err=True)
