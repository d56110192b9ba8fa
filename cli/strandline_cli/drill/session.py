"""Gives a drill its scratch space, and removes that space however the drill ends.

A signal cancels only the drill's steps, so the removal still runs. A second signal of the same kind exits at once, and
leaves the copy to the next drill.
"""

import asyncio
import contextlib
import functools
import signal
import tempfile
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path
from typing import Final
from uuid import uuid4

import click

from strandline_backup.drill.procedure import Drill, DrillOptions
from strandline_backup.drill.report import DrillReport, Phase
from strandline_backup.drill.scratch import Scratch
from strandline_backup.drill.scratch_prefix import ScratchPrefix
from strandline_cli.drill.broker import running_broker
from strandline_cli.drill.scratch_directory import ScratchDirectory, remove_abandoned_directories
from strandline_cli.store.bucket import BucketChoice, opened
from strandline_cli.store.layout import DataDir
from strandline_tiered.stores.bucket_location import BucketLocation
from strandline_tiered.stores.object_store import ObjectStoreError

_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class DrillSession:
    """One run of the command. `scratch` is a directory or a bucket that other drills may share."""

    def __init__(
        self,
        source: BucketChoice,
        scratch: BucketLocation,
        options: DrillOptions,
        show: Callable[[str], None],
    ) -> None:
        self._source = source
        self._scratch = scratch
        self._options = options
        self._show = show
        self._drill_id = uuid4()
        self._report = DrillReport(has_all_topics=not options.topics)
        self._steps: asyncio.Task[None] | None = None
        self._is_interrupted = False

    def run(self) -> DrillReport:
        """Run the drill. Every expected failure becomes a problem in the report."""
        parent = self._scratch.directory or Path(tempfile.gettempdir())
        try:
            killed_ids = remove_abandoned_directories(parent)
            directory = ScratchDirectory(parent, self._drill_id)
            try:
                # This also waits for the threads that still write to the directory.
                asyncio.run(self._run_steps(directory.layout, killed_ids))
            finally:
                with self._report.timing(Phase.REMOVE):
                    directory.remove()
        except OSError as error:
            self._report.add_problem(
                f"cannot use {parent}: {error}; set --scratch or TMPDIR to another directory"
            )
        except click.ClickException as error:
            self._report.add_problem(error.message)
        return self._report

    async def _run_steps(self, layout: DataDir, killed_ids: set[str]) -> None:
        for number in _STOP_SIGNALS:
            if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
                asyncio.get_running_loop().add_signal_handler(number, self._interrupt, number)
        async with (
            opened(self._source) as source,
            self._scratch_bucket(layout, killed_ids) as choice,
            opened(choice) as bucket,
        ):
            if self._is_interrupted:
                return
            run_broker = functools.partial(running_broker, layout, choice)
            scratch = Scratch(layout.path, layout.store_file, bucket, choice.location, run_broker)
            drill = Drill(source, scratch, self._options, self._report, self._show)
            self._steps = asyncio.create_task(drill.run())
            await asyncio.wait([self._steps])
        # Only a signal may cancel the steps, and `_interrupt` has then reported a problem.
        if not (self._steps.cancelled() and self._report.problem_count):
            self._steps.result()

    def _interrupt(self, number: signal.Signals) -> None:
        signal.signal(number, signal.SIG_DFL)
        self._is_interrupted = True
        self._report.add_problem(f"the drill was interrupted by {number.name}")
        if self._steps is not None:
            self._steps.cancel()

    @contextlib.asynccontextmanager
    async def _scratch_bucket(self, layout: DataDir, killed_ids: set[str]) -> AsyncIterator[BucketChoice]:
        """Yield an empty bucket for the temporary cluster. Raises ClickException."""
        if self._scratch.directory is not None:
            yield BucketChoice(str(layout.bucket_dir), None, None, layout.path)
            return
        shared = replace(self._source, bucket=self._scratch.name, endpoint_url=self._scratch.endpoint_url)
        async with opened(shared) as store:
            prefix = ScratchPrefix(store, self._drill_id)
            await prefix.renew()
            stop_renewing = asyncio.Event()
            renewals = asyncio.create_task(prefix.keep_renewing(stop_renewing))
            try:
                await prefix.remove_abandoned(killed_ids)
                yield replace(shared, bucket=f"{self._scratch.name}/{prefix.prefix}")
            finally:
                stop_renewing.set()
                await renewals
                await self._remove(prefix)

    async def _remove(self, prefix: ScratchPrefix) -> None:
        try:
            with self._report.timing(Phase.REMOVE):
                await prefix.remove()
        except ObjectStoreError as error:
            location = f"{self._scratch.name}/{prefix.prefix}"
            self._report.add_problem(
                f"cannot remove the copy in {location}: {error}; the next drill tries again"
            )
