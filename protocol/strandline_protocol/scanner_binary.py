"""Names the binary of the record scanner after everything that it is compiled from.

The build runs this file before Strandline is installed, so the file imports nothing from Strandline.
"""

import hashlib
from pathlib import Path
from typing import Final

SOURCES: Final = tuple(
    Path(__file__).absolute().with_name(name) for name in ("scanner_source.py", "scanner_source.pxd")
)
MODULE_PREFIX: Final = "strandline_protocol._scanner_"
DIRECTIVES: Final = {
    "language_level": 3,
    "boundscheck": True,
    "overflowcheck": True,
    "wraparound": False,  # so the bounds check also rejects negative indexes
    "annotation_typing": False,
    "auto_pickle": False,
}


def scanner_module() -> str:
    """Return the name of the compiled scanner. It has a digest of the sources, so an outdated binary is never imported."""
    content = repr(DIRECTIVES).encode() + b"".join(path.read_bytes() for path in SOURCES)
    return MODULE_PREFIX + hashlib.sha256(content).hexdigest()[:16]
