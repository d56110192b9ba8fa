"""Each rule for follower reads is needed: without it, a scenario fails in the expected way."""

import pytest
from tests.harness.mutation.source_mutant import mutate
from tests.harness.replica import follower_reads as scenarios
from tests.harness.replica import inferred_racks

from strandline_broker.api.follower_reads import FollowerChoice, FollowerService
from strandline_broker.api.handlers.fetch import FetchHandler
from strandline_broker.api.rack_inference import RackInference
from strandline_broker.replica.manager import ReplicaManager

PARKED, NOT_SENT_BACK, WRONG_CLOSE = "stays parked", "not redirected", "not exactly the idle"

# The scenario, the expected failure, and the arguments of `mutate`.
MUTANTS = {
    "an error in place of the redirect": (
        scenarios.offset_is_outside_the_log,
        NOT_SENT_BACK,
        (FetchHandler, "_send_back", "leader_id < 0", "True"),
    ),
    "the ISR is ignored": (
        scenarios.follower_leaves_the_isr,
        NOT_SENT_BACK,
        (FollowerService, "admit", "is_in_isr and", ""),
    ),
    "an idle watch sleeps through the ISR change": (
        scenarios.follower_leaves_the_isr,
        PARKED,
        (ReplicaManager, "_follow", "partition.wake_consumers()", "pass"),
    ),
    "an idle watch sleeps through an overdue leader": (
        scenarios.follower_loses_the_leader_and_the_store,
        PARKED,
        (FollowerService, "_check_leaders", "if new_ids", "if False"),
    ),
    "no time for a failover": (
        scenarios.leader_dies,
        "dead leader",
        (FollowerService, "_check_leaders", "OVERDUE_WITH_STORE_S", "OVERDUE_S"),
    ),
    "an immediate redirect": (
        scenarios.follower_leaves_the_isr,
        "wrong delay",
        (FetchHandler, "_send_back", "_SEND_BACK_WAIT_MS", "0"),
    ),
    "repairs are sent back": (
        scenarios.follower_leaves_the_isr,
        "a repair",
        (FetchHandler, "_replica_to_read_from", "connection.listener.internal", "False"),
    ),
    "the errors of repairs become redirects": (
        scenarios.follower_leaves_the_isr,
        "a repair gets a redirect",
        (FetchHandler, "_send_back", "connection.listener.internal", "False"),
    ),
    "the pause applies to explicit racks": (
        scenarios.consumer_returns_after_each_response,
        "keeps the consumer",
        (FollowerChoice, "redirect", "is_inferred and", ""),
    ),
    "endless redirects": (
        scenarios.follower_cannot_read,
        "forever",
        (FollowerChoice, "_admit_redirect", "+= 1", "+= 0"),
    ),
    "every return counts": (
        scenarios.consumer_returns_after_each_response,
        "keeps the consumer",
        (FollowerChoice, "_admit_redirect", "offset < partition.high_watermark", "True"),
    ),
    "a consumer stays in the wrong rack": (
        scenarios.consumer_comes_to_the_wrong_rack,
        NOT_SENT_BACK,
        (FollowerService, "send_back_from_wrong_rack", "return partition.leader_id", "return -1"),
    ),
    "a consumer leaves for a rack without a replica": (
        scenarios.consumer_comes_to_the_wrong_rack,
        "no replica is nearer",
        (FollowerService, "_has_in_sync_replica", "rack == rack", "rack != rack"),
    ),
    "a consumer leaves for a replica that is out of sync": (
        scenarios.own_rack_has_no_in_sync_replica,
        "no replica is nearer",
        (FollowerService, "_has_in_sync_replica", "state.isr_ids", "state.replicas"),
    ),
    "a skipped redirect starts the pause": (
        scenarios.wrong_rack_has_a_silent_leader,
        NOT_SENT_BACK,
        (
            FollowerService,
            "send_back_from_wrong_rack",
            "if not self._is_leader_available(partition):",
            (
                "pauses[consumed] = _WrongRackPause(partition.leader_epoch, now + WRONG_RACK_PAUSE_S)\n"
                "    if not self._is_leader_available(partition):"
            ),
        ),
    ),
    "endless redirects out of the wrong rack": (
        scenarios.consumer_comes_to_the_wrong_rack,
        "forever",
        (FollowerService, "send_back_from_wrong_rack", "if is_paused or", "if"),
    ),
    "an election does not end the pause": (
        scenarios.consumer_comes_to_the_wrong_rack,
        NOT_SENT_BACK,
        (
            FollowerService,
            "send_back_from_wrong_rack",
            "pause.leader_epoch == partition.leader_epoch",
            "True",
        ),
    ),
    "a lost redirect is never repeated": (
        scenarios.consumer_comes_to_the_wrong_rack,
        NOT_SENT_BACK,
        (FollowerService, "send_back_from_wrong_rack", "now < pause.until", "True"),
    ),
    "a consumer without an epoch leaves the wrong rack": (
        scenarios.consumer_comes_to_the_wrong_rack,
        "without an epoch",
        (FetchHandler, "_replica_to_read_from", "target.current_leader_epoch < 0", "False"),
    ),
    "a redirect to a silent leader": (
        scenarios.wrong_rack_has_a_silent_leader,
        "dead leader",
        (FollowerService, "_is_leader_available", "OVERDUE_S", "OVERDUE_WITH_STORE_S"),
    ),
    "a redirect to a replaced leader": (
        scenarios.wrong_rack_has_not_applied_an_election,
        "dead leader",
        (FollowerService, "_is_leader_available", "state.leader_epoch != partition.leader_epoch", "False"),
    ),
    "a stop without notice": (
        scenarios.follower_stops,
        "not waited",
        (FollowerService, "wait_for_consumers", "STOP_NOTICE_S", "0"),
    ),
    "a stopping follower is chosen": (
        scenarios.follower_stops,
        "stopping follower",
        (FollowerChoice, "_accepts_consumers", "lease.state != BrokerPhase.RUNNING", "False"),
    ),
    "no recall": (
        scenarios.follower_dies,
        WRONG_CLOSE,
        (FollowerChoice, "_recall_from_fenced", "connection.is_idle", "False"),
    ),
    "a recall during a request": (
        scenarios.follower_dies,
        WRONG_CLOSE,
        (FollowerChoice, "_recall_from_fenced", "connection.is_idle", "True"),
    ),
}

INFERENCE_MUTANTS = {
    "on the inter-broker listener": (
        inferred_racks.other_consumers_stay,
        "a broker",
        (RackInference, "applies_to", "connection.listener.internal", "False"),
    ),
    "for every version of Fetch": (
        inferred_racks.other_consumers_stay,
        "Fetch 10",
        (RackInference, "applies_to", "FIRST_VERSION_WITH_RACK", "0"),
    ),
    "for every named client": (
        inferred_racks.other_consumers_stay,
        "an unknown client",
        (RackInference, "applies_to", "follows_redirects(*software)", "True"),
    ),
    "for unnamed clients": (
        inferred_racks.other_consumers_stay,
        "an unnamed client",
        (RackInference, "applies_to", "software is not None and", "software is None or"),
    ),
    "over an explicit rack": (
        inferred_racks.other_consumers_stay,
        "the rack none",
        (FollowerChoice, "choose_rack", "explicit_rack or", ""),
    ),
    "from the first fetch": (
        inferred_racks.consumer_moves_to_its_zone,
        "a short job",
        (RackInference, "infer_rack", "INFER_AFTER_S", "0"),
    ),
    "without a pause": (
        inferred_racks.consumer_ignores_redirects,
        "during the pause",
        (RackInference, "admit_redirect", "consumed in pauses", "False"),
    ),
    "with an endless pause": (
        inferred_racks.consumer_ignores_redirects,
        "never ends",
        (RackInference, "admit_redirect", "while pauses", "while False"),
    ),
    "with the pause as the only limit": (
        inferred_racks.slow_consumer_ignores_redirects,
        "starves",
        (FollowerChoice, "redirect", "if not self._admit", "if not is_inferred and not self._admit"),
    ),
    "with a redirect from a former leader": (
        inferred_racks.follower_sends_the_consumer_back,
        "stale metadata",
        (FollowerChoice, "expects_redirect", "target.current_leader_epoch >= 0", "True"),
    ),
}


@pytest.mark.parametrize("name", INFERENCE_MUTANTS)
def test_a_scenario_fails_with_inference(name, monkeypatch, tmp_path):
    scenario, failure, mutation = INFERENCE_MUTANTS[name]
    mutate(monkeypatch, *mutation)
    with pytest.raises(AssertionError, match=failure):
        scenarios.run_in_zone(scenario, tmp_path, inferred_racks.SUBNETS)


@pytest.mark.parametrize("name", MUTANTS)
def test_a_scenario_fails_without_its_rule(name, monkeypatch, tmp_path):
    scenario, failure, mutation = MUTANTS[name]
    mutate(monkeypatch, *mutation)
    with pytest.raises(AssertionError, match=failure):
        scenarios.run_in_zone(scenario, tmp_path)
