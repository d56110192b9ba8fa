"""The size of the tiering model and the rules that are enabled in it.

`Bounds` make the state space finite. `Switches` are the rules of docs/design/tiering.md#claim-then-read-write-then-look,
both those in the protocol's functions (`rules`) and those that its callers enforce. All are enabled by default, and a
mutant disables one.
"""

from dataclasses import dataclass, field
from enum import Enum

from strandline_tiered.protocol.rules import RULES, Rules


class Looking(Enum):
    """When a leader lists the objects of higher epochs."""

    AFTER_WRITING = "after writing"
    BEFORE_WRITING = "before writing"
    NEVER = "never"


@dataclass(frozen=True, slots=True)
class Bounds:
    """The limits of the model. Any number of requests may take effect late or never.

    - `segment_sizes`: the records per segment on each broker. Its length is the number of brokers.
    - `epochs`: the exclusive upper limit of leader epochs.
    - `log_length`: the maximum length of a log.
    - `records`: the acknowledged records that every broker has initially.
    - `tiered`: how many of those are already in the bucket, one per segment. The model then starts in epoch 1.
    - `lost_answers`: bucket writes whose sender times out.
    - `crashes`: restarts that keep only the log.
    - `lost_volumes`: restarts that also lose the log.
    - `resumptions`: clean stops after which a leader resumes its epoch.
    - `raises`: increases of the log start offset by retention or a client, on a current or deposed leader.
    - `scrubs`: scrubs that are started.
    - `repairs`: objects that a leader, current or deposed, finds unusable and uploads again from its log.
    - `merges`: pairs of adjacent objects that a leader, current or deposed, replaces with one.
    - `unclean_elections`: elections of a replica that lacks records.
    - `late_answers`: the response to a PUT may arrive some time after the PUT took effect.
    - `late_collection`: deletions of manifests may also take effect late, instead of immediately.
    """

    segment_sizes: tuple[int, ...] = (1, 1)
    epochs: int = 3
    log_length: int = 1
    records: int = 0
    tiered: int = 0
    lost_answers: int = 0
    crashes: int = 0
    lost_volumes: int = 0
    resumptions: int = 0
    raises: int = 0
    scrubs: int = 0
    repairs: int = 0
    merges: int = 0
    unclean_elections: int = 0
    late_answers: bool = False
    late_collection: bool = False


@dataclass(frozen=True, slots=True)
class Switches:
    """The rules. The defaults are the correct behaviour."""

    rules: Rules = field(default=RULES)
    claims_before_reading: bool = True
    looking: Looking = Looking.AFTER_WRITING
    has_a_key_for_each_manifest: bool = True
    followers_obey_their_leader: bool = True
    replicas_start_at_tiered_through: bool = True
    resumes_only_to_serve: bool = True
    claims_when_resuming: bool = True
    releases_are_fenced: bool = True
    scrubs_heed_merges: bool = True
