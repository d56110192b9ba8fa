"""Makes a file durable on any system.

The other fallbacks are in the broker's `seams.system`, which this package cannot import.
"""

import errno
import fcntl
import os

_UNSUPPORTED = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY)


def sync_file(fd: int, *, data_only: bool = False) -> None:
    """Make a file or directory durable. With `data_only`, its times may be left out. Blocks. Raises OSError.

    On a system that has `F_FULLFSYNC`, a plain `fsync` leaves the data in the drive's cache.
    """
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Some network file systems lack the call. After any other error, a second sync could hide lost writes.
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    if data_only and hasattr(os, "fdatasync"):
        os.fdatasync(fd)
    else:
        os.fsync(fd)
