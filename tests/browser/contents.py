"""The topics, records and group of the cluster that the browser looks at."""

from __future__ import annotations

GROUP = "<img src=x onerror=alert(1)>"
TOPICS = {"orders": 6, "payments": 3, "clicks": 12}
RECORDS = 50
