"""How a broker divides a low limit of file descriptors."""

import errno
import logging
import resource

import pytest

from strandline_broker.config.broker import BrokerConfig
from strandline_broker.run import MIN_FILE_LIMIT, RESERVED, connection_limit, fit_to_file_limit, raise_limit
from strandline_broker.seams.disk import DiskError, is_out_of_descriptors

CONFIG = BrokerConfig(broker_id=0, data_dir="/d", store="sqlite:/d/c")


@pytest.mark.parametrize("limit", [MIN_FILE_LIMIT, 1024, 4096, 20_000])
def test_clients_and_logs_fit_into_the_limit(limit: int, caplog: pytest.LogCaptureFixture) -> None:
    config = fit_to_file_limit(CONFIG, limit)
    strangers = config.max_connections_before_login
    assert config.max_connections + strangers + config.log_open_files_max + RESERVED <= limit
    assert config.max_connections_per_ip <= config.max_connections // 2
    assert config.max_connections <= connection_limit(limit)
    assert min(strangers, config.log_open_files_max // 50) >= 1
    assert f"may open only {limit} files" in caplog.text


def test_nothing_is_lowered_where_there_is_enough(caplog: pytest.LogCaptureFixture) -> None:
    assert fit_to_file_limit(CONFIG, 524_288) == CONFIG
    assert not caplog.text


def test_a_broker_that_could_not_work_does_not_start() -> None:
    with pytest.raises(OSError, match="raise the limit"):
        fit_to_file_limit(CONFIG, MIN_FILE_LIMIT - 1)


def test_the_soft_limit_is_raised_to_the_hard_one(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    asked: list[tuple[int, int]] = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, 4096))
    monkeypatch.setattr(resource, "setrlimit", lambda _, limits: asked.append(limits))
    assert raise_limit() == 4096
    assert asked == [(4096, 4096)]

    def refuse(_: int, limits: tuple[int, int]) -> None:
        raise ValueError("not allowed")

    monkeypatch.setattr(resource, "setrlimit", refuse)
    with caplog.at_level(logging.WARNING):
        assert raise_limit() == 1024
    assert "above 1024" in caplog.text


def test_the_limit_of_this_process_can_be_read() -> None:
    assert raise_limit() >= resource.getrlimit(resource.RLIMIT_NOFILE)[0] > 0


def test_only_a_lack_of_descriptors_passes_for_one() -> None:
    assert is_out_of_descriptors(DiskError(errno.EMFILE, "x"))
    assert is_out_of_descriptors(OSError(errno.ENFILE, "x"))
    assert not is_out_of_descriptors(DiskError(errno.ENOSPC, "x"))
