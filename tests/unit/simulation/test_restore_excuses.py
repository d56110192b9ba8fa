"""The excuses for a restored cluster end where their reasons do."""

import pytest
from tests.simulation.combined.history import Ack, History, Outcome, Promise
from tests.simulation.combined.restored_cluster import RestoredLog
from tests.simulation.combined.restored_offsets import check_group_offsets
from tests.simulation.combined.restored_records import check_point
from tests.simulation.excuses import Excuse
from tests.simulation.journal import Journal

LOG = ("c", 0)
STALE, WRONG = "stale restored offset", "wrong restored offset"


@pytest.mark.parametrize(
    ("appended_at", "outcome", "is_excused"),
    [
        pytest.param([(LOG, 3)], Outcome.UNKNOWN, True, id="after the value"),
        pytest.param([(LOG, 3)], Outcome.ABORTED, False, id="aborted"),
        pytest.param([(LOG, 1)], Outcome.UNKNOWN, False, id="before the value"),
        pytest.param([(LOG, 5)], Outcome.UNKNOWN, False, id="after the cut"),
        pytest.param([(LOG, 4)], Outcome.UNKNOWN, False, id="truncated"),
        pytest.param([(("t", 0), 3)], Outcome.UNKNOWN, False, id="in another log"),
        pytest.param([], Outcome.UNKNOWN, False, id="never appended"),
    ],
)
def test_a_point_may_lack_a_value_only_if_a_tombstone_may_have_deleted_it(appended_at, outcome, is_excused):
    journal, history = Journal(lambda: 0.0), History()
    writer, deleter = history.begin("writer"), history.begin("deleter")
    writer.outcome, deleter.outcome = Outcome.COMMITTED, outcome
    history.add_write(writer, LOG, b"k").ack = Ack(LOG, 2, 1.0)
    history.add_write(history.begin("aborted"), LOG, b"other").ack = Ack(LOG, 4, 1.0)
    history.add_write(deleter, LOG, b"k", tombstone=True).appended_at = appended_at
    promise = Promise(2.0, frozenset({writer}), {})
    findings = list(check_point(journal, history, promise, {LOG: RestoredLog([], 5, is_compacted=True)}))
    assert (not findings) is is_excused
    assert journal.counts[Excuse.UNACKNOWLEDGED_TOMBSTONE.counter] == is_excused


@pytest.mark.parametrize(
    ("topic_count", "committed_in", "restored", "rules", "is_excused"),
    [
        pytest.param(1, "d#1", 7, [], False, id="kept"),
        pytest.param(1, "d#1", None, [STALE], False, id="lost"),
        pytest.param(1, "", None, [STALE], False, id="lost in the only topic"),
        pytest.param(2, "d#1", None, [STALE], False, id="lost after a recreation"),
        pytest.param(2, "d#2", None, [], False, id="committed in the other topic"),
        pytest.param(2, "d#2", 7, [WRONG], False, id="inherited from the other topic"),
        pytest.param(2, "", None, [], True, id="committed in either topic"),
    ],
)
def test_an_offset_belongs_to_the_topic_that_took_its_commit(
    topic_count, committed_in, restored, rules, is_excused
):
    journal, history = Journal(lambda: 0.0, deletable={"d"}), History()
    for number in range(topic_count):
        journal.label("d", bytes([number]))
    commit = history.add_commit("g", ("d", 0), 7, 1.0)
    commit.acknowledged_at, commit.topic_label = 2.0, committed_in
    offsets = {} if restored is None else {("g", ("d", 0)): restored}
    findings = check_group_offsets(journal, history, offsets, {("d#1", 0): 10}, due_before=3.0)
    assert [rule for rule, _ in findings] == rules
    assert journal.counts[Excuse.RECREATED_TOPIC_OFFSETS.counter] == is_excused
