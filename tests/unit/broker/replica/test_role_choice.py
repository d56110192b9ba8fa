"""Enumerates the choice of a replica's role."""

from itertools import product

from strandline_broker.replica.roles import Role, RoleFacts, choose_role

EPOCH = 5
ALL_FACTS = [
    RoleFacts(EPOCH, local_epoch, overruled_epoch, *flags)
    for local_epoch, overruled_epoch in product((-1, EPOCH - 1, EPOCH, EPOCH + 1), repeat=2)
    for flags in product((False, True), repeat=6)
]


def applicable_roles(facts: RoleFacts) -> list[Role]:
    """Return the roles of all rows of the documented table that apply, from top to bottom."""
    table = {
        Role.OVERRULED: facts.overruled_epoch in (EPOCH, EPOCH + 1),
        Role.STALE_STATE: facts.local_epoch == EPOCH + 1,
        Role.OUT_OF_SERVICE: facts.lacks_reported_records,
        Role.LOST_LOG: facts.is_log_lost,
        Role.DELETED_REPLICA: facts.is_named_leader and facts.was_deleted,
        Role.LEADER: facts.is_elected and not facts.has_stepped_down,
        Role.FOLLOWER: True,
    }
    return [role for role, applies in table.items() if applies]


def test_the_first_applicable_row_decides() -> None:
    for facts in ALL_FACTS:
        assert choose_role(facts) is applicable_roles(facts)[0], facts
    assert {choose_role(facts) for facts in ALL_FACTS} == set(Role)


def test_only_an_intact_log_in_a_current_epoch_leads_or_follows() -> None:
    for facts in ALL_FACTS:
        if choose_role(facts) in (Role.LEADER, Role.FOLLOWER):
            assert not facts.lacks_reported_records
            assert not facts.is_log_lost
            assert facts.overruled_epoch < EPOCH
            assert facts.local_epoch <= EPOCH
