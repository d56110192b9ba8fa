"""A bucket whose cluster replaces the restore point during each check."""

from dataclasses import replace

from tests.harness.tiered.bucket_support import OLD
from tests.harness.tiered.stored_tails import name_of, piece, put_point, put_tail
from tests.virtual.memory_store import MemoryStore

from strandline_tiered.formats.restore_point import encode_point, load_newest_point


class OvertakenPoints(MemoryStore):
    """Each point lacks its part and has a damaged tail. A read of either stores the next point, `replacements` times."""

    def __init__(self, replacements):
        super().__init__()
        self.replacements = replacements
        self.sequence = 0

    async def store_next_point(self):
        self.sequence += 10
        await put_point(self, self.sequence, 0)
        point = await load_newest_point(self, OLD)
        self.objects[point.name.key(OLD)] = encode_point(replace(point, brokers=(0,)))
        await put_tail(self, self.sequence + 1, [piece(0, 10)])
        self.objects[name_of(self.sequence + 1).tail_key(OLD)] = b"garbage"

    async def get(self, key, start=0, end=None):
        if self.replacements and key.endswith((".part", ".tail")):
            self.replacements -= 1
            await self.store_next_point()
        return await super().get(key, start, end)
