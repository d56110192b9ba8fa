"""The restore inside `strandline dev` sees the same authorizer setting as the brokers."""

import asyncio

import pytest

from strandline_cli.dev import restore
from strandline_cli.dev.processes import DevOptions
from strandline_cli.store.layout import DataDir

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"


@pytest.mark.parametrize(
    ("variable", "assignments", "has_authorizer"),
    [
        (None, (), False),
        (None, (f"authorizer.class.name={AUTHORIZER}",), True),
        (AUTHORIZER, (), True),
        (AUTHORIZER, ("authorizer.class.name=",), False),
    ],
)
def test_the_authorizer_comes_from_the_command_line_or_else_the_environment(
    tmp_path, monkeypatch, variable, assignments, has_authorizer
):
    monkeypatch.delenv("STRANDLINE_AUTHORIZER_CLASS_NAME", raising=False)
    if variable is not None:
        monkeypatch.setenv("STRANDLINE_AUTHORIZER_CLASS_NAME", variable)
    platforms = []

    async def record_platform(platform, _cluster):
        platforms.append(platform)

    monkeypatch.setattr(restore, "run_restore", record_platform)
    bucket = tmp_path / "bucket"
    bucket.mkdir()
    options = DevOptions(
        brokers=1,
        host="127.0.0.1",
        advertise="127.0.0.1",
        data_dir=DataDir(tmp_path),
        manifests=None,
        flush="never",
        listeners=(),
        assignments=assignments,
        plain=True,
        ports=[],
        bucket=f"dir:{bucket}",
    )

    asyncio.run(restore.restore(options, store=None))

    assert [platform.has_authorizer for platform in platforms] == [has_authorizer]
