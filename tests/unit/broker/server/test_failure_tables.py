"""The tables of error codes and close reasons are complete, and only failures that last become problems."""

import math
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from strandline_broker.api.error_causes import ERROR_CAUSES, Blame, cause_of
from strandline_broker.authentication.sasl import Outage
from strandline_broker.net.close_causes import CLOSE_CAUSES, ListenerOutcomes, Stage
from strandline_broker.net.metrics import CloseReason
from strandline_broker.problems import Kind, Problems
from strandline_broker.security.host_names import covers
from strandline_broker.server.listener_watch import ListenerWatch
from strandline_broker.server.response_watch import ResponseWatch
from strandline_cluster.reports.reasons import Reason
from strandline_operator.kubernetes.authority import Authority, alternative_name, create_authority
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode


def test_every_error_code_has_an_entry_and_every_failure_a_next_step():
    assert set(ERROR_CAUSES) == set(ErrorCode)
    for code, entry in ERROR_CAUSES.items():
        assert bool(entry.next_step) is not (entry.at_leader is entry.elsewhere is Blame.CLIENT), code


def test_every_close_reason_has_an_entry_and_every_failure_a_next_step():
    assert set(CLOSE_CAUSES) == set(CloseReason)
    for reason, entry in CLOSE_CAUSES.items():
        assert bool(entry.cause and entry.next_step) is (entry.stage is not Stage.NONE), reason


def test_an_entry_depends_on_the_api_and_on_leadership():
    not_leader = cause_of(ApiKey.PRODUCE, ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert (not_leader.at_leader, not_leader.elsewhere) == (Blame.CLUSTER, Blame.CLIENT)
    assert cause_of(ApiKey.PRODUCE, ErrorCode.CORRUPT_MESSAGE).at_leader is Blame.CLIENT
    assert cause_of(ApiKey.FETCH, ErrorCode.CORRUPT_MESSAGE).at_leader is Blame.CLUSTER
    # A client chooses its own timeout.
    assert cause_of(ApiKey.PRODUCE, ErrorCode.REQUEST_TIMED_OUT).at_leader is Blame.UNCONFIRMED


def test_the_encoder_finds_the_errors_at_any_depth():
    rows = [
        {"partition_index": 0, "error_code": code} for code in (ErrorCode.NONE, ErrorCode.NOT_COORDINATOR)
    ]
    body, codes = {"topics": [{"name": "t", "partitions": rows}]}, []
    frame = cold.encode_response(ApiKey.OFFSET_COMMIT, 8, 1, body, codes.append)
    assert codes == [ErrorCode.NOT_COORDINATOR]
    assert frame == cold.encode_response(ApiKey.OFFSET_COMMIT, 8, 1, body)


def problems_after(code, seconds, *, every_s=2, restart_every_s=1000):
    problems, counts = Problems(lambda: 0), Counter()
    watch = ResponseWatch(problems)
    for now in range(0, seconds, 2):
        counts[ApiKey.OFFSET_FETCH, code] += now % every_s == 0
        watch.check(counts, now // restart_every_s, now)
    return list(problems)


def test_only_a_storage_error_makes_a_cluster_unready_without_a_partition():
    for code in ErrorCode:
        problems = problems_after(code, 30)
        assert bool(problems) is (ERROR_CAUSES[code].elsewhere is not Blame.CLIENT), code
        is_unready = any(Reason(problem.kind).effect.is_unready for problem in problems)
        assert is_unready is (code is ErrorCode.KAFKA_STORAGE_ERROR), code


def test_brief_or_sporadic_errors_and_those_of_a_rolling_restart_are_no_problem():
    code = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert not problems_after(code, 20)
    assert not problems_after(code, 300, every_s=10)
    assert not problems_after(code, 300, restart_every_s=16)
    assert problems_after(code, 60, every_s=6, restart_every_s=50)


class Listeners:
    def __init__(self):
        self.problems, self.outcomes, self.now = Problems(lambda: 0), ListenerOutcomes(), 0
        self.watch = ListenerWatch(
            self.problems, self.outcomes, lambda name: self.outcomes.admitted_at.get(name, -math.inf)
        )

    def causes_after(self, seconds, reason=None, *, detail="", admitted_on=None):
        for _ in range(seconds // 2):
            self.now += 2
            if reason is not None:
                self.outcomes.record_failure("A", reason, detail)
            if admitted_on is not None:
                self.outcomes.record_served(admitted_on, self.now - 1)
            self.watch.check_connections(self.now)
        assert not any(Reason(problem.kind).effect.is_unready for problem in self.problems)
        return [problem.cause for problem in self.problems]


@pytest.mark.parametrize("reason", CloseReason)
def test_a_close_reason_is_reported_as_its_entry_says_and_clears(reason):
    listeners, stage = Listeners(), CLOSE_CAUSES[reason].stage
    assert not listeners.causes_after(18, reason)
    assert bool(listeners.causes_after(10, reason, admitted_on="B")) is (stage is not Stage.NONE)
    assert bool(listeners.causes_after(60, reason, admitted_on="A")) is (stage is Stage.SERVICE)
    assert not listeners.causes_after(18)


def test_a_stranger_cannot_keep_changing_the_status():
    listeners = Listeners()
    causes = listeners.causes_after(30, CloseReason.TLS_FAILED, detail="UNKNOWN_CA")
    assert causes == ["listener A admits no new client, because TLS handshakes fail (UNKNOWN_CA)"]
    assert listeners.causes_after(30, CloseReason.TLS_FAILED, detail="NO_SHARED_CIPHER") == causes


def test_an_outage_of_authentication_is_reported_after_the_start_and_clears():
    listeners, outages = Listeners(), [Outage("issuer", "no keys", "Check.")]
    for now, current, kinds in (
        (0, outages, []),
        (18, outages, []),
        (20, outages, [Kind.AUTHENTICATION_UNAVAILABLE]),
        (22, [], []),
        (24, outages, []),
    ):
        listeners.watch.check_authentication(current, now)
        assert [problem.kind for problem in listeners.problems] == kinds


def test_host_names_match_as_in_clients():
    start = datetime(2030, 1, 1, tzinfo=UTC)
    names = [alternative_name(name) for name in ("kafka.example", "*.brokers.example", "10.0.0.1", "::1")]
    chain = Authority.load(create_authority(start), start).issue(names, start, timedelta(days=1))["tls.crt"]
    for host in ("kafka.example", "KAFKA.example.", "b-0.brokers.example", "10.0.0.1", "0:0::1"):
        assert covers(chain, host) is True, host
    for host in ("example", "other.example", "brokers.example", "a.b.brokers.example", "10.0.0.2"):
        assert covers(chain, host) is False, host
    assert covers(b"garbage", "kafka.example") is None
