"""Lets topics with very long names be stored on servers that limit the length of a key's components.

A *component* is the text between two slashes. MinIO and other servers that keep objects in files reject a component of
more than 255 bytes. One component holds a topic's name and id, so names of 219 to 249 characters exceed that limit.

A key with such a component has two *forms*. The *ordinary* form is the key as the caller knows it. The *split* form has
"!/" after the first 200 characters of the component. `LongKeyStore` tries the ordinary form first, and the split form if
that fails. Callers see only ordinary keys.

A server either accepts or rejects all long components, so a bucket contains only one form and the store needs no state.
Keys without a long component cost no additional request.
"""

import contextlib
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from strandline_tiered.stores.object_store import Content, InvalidKey, NoSuchObject, ObjectInfo, ObjectStore

_JOINT = "!/"
"""Separates the two halves of a component. No topic name contains `!`, which is safe in S3 keys."""
_LONG_COMPONENT = re.compile(r"(?<![^/])([^/]{200})([^/]{56,})")
"""A whole component of more than 255 characters, as its first 200 characters and the rest."""


def _split_form(key: str) -> str:
    return _LONG_COMPONENT.sub(rf"\1{_JOINT}\2", key)


class LongKeyStore:
    """See `ObjectStore`. Topics whose names share the first 200 characters may be listed in another order."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store

    async def _in_either_form[T](self, key: str, request: Callable[[str], Awaitable[T]]) -> T:
        """Send `request` with the ordinary key. If a long key is invalid or missing, send it again with the split form."""
        try:
            return await request(key)
        except InvalidKey, NoSuchObject:
            if _split_form(key) == key:
                raise
        return await request(_split_form(key))

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        return await self._in_either_form(
            key, lambda form: self._store.put(form, content, if_absent=if_absent)
        )

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """See `ObjectStore.get`."""
        return await self._in_either_form(key, lambda form: self._store.get(form, start, end))

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`."""
        # The response to a HEAD has no body, so it cannot say that the key is invalid. A GET finds the form.
        form = key
        if _split_form(key) != key:
            try:
                await self._store.get(key, 0, 1)
            except InvalidKey, NoSuchObject:
                form = _split_form(key)
        return (await self._store.head(form))._replace(key=key)

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""
        if _split_form(prefix) != prefix:
            # A long prefix matches the keys of only one form, so both forms are listed.
            with contextlib.suppress(InvalidKey):
                async for info in self._store.list(prefix, after=after):
                    yield info
        # With a short prefix, `after` is a key of either form, and its split form sorts before its ordinary one.
        async for info in self._store.list(_split_form(prefix), after=_split_form(after)):
            if _JOINT in info.key:
                yield ObjectInfo(info.key.replace(_JOINT, ""), info.size)
            elif info.key > after:
                yield info

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        return await self._store.folders()

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """See `ObjectStore.copy`."""
        try:
            await self._store.copy(source, key)
        except InvalidKey, NoSuchObject:
            if (_split_form(source.key), _split_form(key)) == (source.key, key):
                raise
            await self._store.copy(source._replace(key=_split_form(source.key)), _split_form(key))

    async def delete(self, keys: Sequence[str]) -> None:
        """See `ObjectStore.delete`."""
        await self._store.delete([_split_form(key) for key in keys])
        long_keys = [key for key in keys if _split_form(key) != key]
        if long_keys:
            # A server that accepts long components has these objects under their ordinary keys.
            with contextlib.suppress(InvalidKey):
                await self._store.delete(long_keys)

    async def close(self) -> None:
        """See `ObjectStore.close`."""
        await self._store.close()
