"""The size of the model and the rules that are enabled in it.

`Bounds` make the state space finite. `Switches` are the rules of docs/design/cluster.md outside the transition
functions, and `Switches.rules` are those inside them. All are enabled by default, and a mutant disables one.
"""

from dataclasses import dataclass, field

from strandline_cluster.partitions.transitions import RULES, Rules


@dataclass(frozen=True, slots=True)
class Bounds:
    """The limits of the model. ISR changes are unlimited, because partition epochs are only compared as current or stale.

    - `epochs`: the exclusive upper limit of leader epochs.
    - `log_length`: the maximum length of a log.
    - `crashes`: the total of unclean restarts, lost volumes and failed logs.
    - `clean_restarts`: the number of other restarts.
    - `writes_in_flight`: the leader's partition writes that are sent but not yet applied.
    - `late_fetches`: one replica fetch may be in flight while its sender crashes, and arrive after the restart.
    - `late_views`: a broker may learn of a leader epoch, and act in it, after the store has moved to a later one.
    - `stale_leases`: controllers and leaders may decide from the Leases of earlier incarnations.
    - `failed_logs`: a sync may fail, after which the log is reopened at its synced end.
    - `follower_watermarks`: followers learn the high watermark, serve consumers up to it, and keep it when elected.
    - `old_copies`: a crash may also restore a directory or a volume from a backup (`old_logs.py`).
    - `superseded_writes`: a leader may raise only the partition epoch, which settles its earlier attempts.
    - `demotions`: each decision of a controller may treat any broker as demoted, for being slow or unreachable.
    """

    brokers: int = 2
    epochs: int = 3
    log_length: int = 2
    crashes: int = 1
    clean_restarts: int = 0
    writes_in_flight: int = 1
    min_isr: int = 1
    flush_replicated: bool = False
    late_fetches: bool = True
    late_views: bool = True
    stale_leases: bool = True
    failed_logs: bool = False
    follower_watermarks: bool = False
    old_copies: bool = False
    superseded_writes: bool = False
    demotions: bool = False


@dataclass(frozen=True, slots=True)
class Switches:
    """The rules. True means that a rule is enabled."""

    rules: Rules = field(default=RULES)

    # Which offset counts as the end of a log under `flush: Fsync`.
    leader_counts_synced: bool = True
    follower_reports_synced: bool = True

    # Which replicas count toward the high watermark, and when it may advance.
    counts_only_fetched_in_epoch: bool = True
    counts_only_named_generation: bool = True
    counts_attempted: bool = True
    gives_up_only_what_was_refused: bool = True
    freezes_below_min_isr: bool = True
    tests_min_isr_on_confirmed: bool = True

    # The state on which a restarted broker may rely.
    persists_attempts: bool = True
    resumes_only_after_clean_stop: bool = True
    changes_generation: bool = True
    steps_down_after_failed_log: bool = True
    resumes_only_with_sound_logs: bool = True
    leads_only_as_named: bool = True

    # A broker never acts in an epoch below one that it has seen or below the last epoch in its log.
    remembers_newest_state: bool = True
    obeys_last_epoch_of_log: bool = True

    # An old log never replaces a newer one (docs/design/cluster.md#an-older-copy-never-overwrites-a-newer-one).
    disqualifies_lost_log: bool = True
    disqualifies_in_new_epoch: bool = True
    compares_unproven_log: bool = True
    proves_only_at_epoch_start: bool = True
    keeps_committed_records: bool = True

    # The basic rules on which all others depend.
    elects_only_eligible: bool = True
    checks_epoch_of_fetch: bool = True
    compares_epochs_on_fetch: bool = True
    compares_and_swaps: bool = True
    grows_by_fetched_generation: bool = True
