"""A cache with a limited number of entries, for tables whose keys clients can choose."""

from collections import OrderedDict
from typing import override


class Recent[K, V](OrderedDict[K, V]):
    """A dictionary of limited size; the key that was set longest ago is dropped first."""

    def __init__(self, size: int) -> None:
        self._size = size

    @override
    def __setitem__(self, key: K, value: V) -> None:
        super().__setitem__(key, value)
        self.move_to_end(key)
        if len(self) > self._size:
            self.popitem(last=False)
