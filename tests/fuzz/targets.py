"""All targets, by name."""

from tests.fuzz.cluster_targets import CLUSTER_TARGETS
from tests.fuzz.compression_targets import COMPRESSION_TARGETS
from tests.fuzz.log_targets import LOG_TARGETS
from tests.fuzz.mirror_targets import MIRROR_TARGETS
from tests.fuzz.net_targets import NET_TARGETS
from tests.fuzz.scanner_targets import SCANNER_TARGETS
from tests.fuzz.segment_targets import SEGMENT_TARGETS
from tests.fuzz.tail_targets import TAIL_TARGETS
from tests.fuzz.tiered_targets import TIERED_TARGETS
from tests.fuzz.wire_targets import WIRE_TARGETS

TARGETS = (
    *WIRE_TARGETS,
    *SCANNER_TARGETS,
    *NET_TARGETS,
    *COMPRESSION_TARGETS,
    *CLUSTER_TARGETS,
    *LOG_TARGETS,
    *MIRROR_TARGETS,
    *TIERED_TARGETS,
    *TAIL_TARGETS,
    *SEGMENT_TARGETS,
)
