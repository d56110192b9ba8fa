"""The controllers: pure decisions about observed state, and the runtime that applies them to a cluster store.

`manager` builds them, `work_queue` schedules them, `decisions` decides, and `loop` and `writer` apply the result.
"""
