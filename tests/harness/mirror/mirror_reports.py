"""A copier's status in which every field is set."""

from strandline_workers.mirror.status import (
    MirrorStatus,
    PartitionStatus,
    Problem,
    Reason,
    TopicState,
    TopicStatus,
)

NOW_MS = 1_700_000_000_000
_PROBLEM = Problem(Reason.DIVERGED, "copy it again")
FULL_STATUS = MirrorStatus(
    NOW_MS,
    (
        TopicStatus(
            "shop.orders",
            TopicState.STALLED,
            tuple(PartitionStatus(index, 5, 7, NOW_MS, 2, 4, _PROBLEM) for index in range(2)),
            (_PROBLEM,),
            (_PROBLEM,),
            forced=True,
            given_up=("two records",),
            differences=("a setting",),
            omitted_differences=1,
        ),
    ),
    (_PROBLEM,),
    groups=1,
    groups_ahead=("shop.readers",),
    acls=3,
    copied_bytes=1 << 40,
)
