"""An S3 prefix in memory."""

from typing import Any

from nuntwist.storage.snapshots.stores.s3 import Prefix


class Bucket(Prefix):
    """A bucket in memory, which records its objects after each request that changes them."""

    def __init__(self, objects: dict[str, bytes], prefix: str = "") -> None:
        super().__init__(client=None, bucket="bucket", prefix=prefix)
        self.objects = objects
        self.history: list[dict[str, bytes]] = []

    def get(self, name: str) -> tuple[bytes, str] | None:
        return (self.objects[name], "tag") if name in self.objects else None

    def age(self, name: str) -> int:
        return 0

    def names(self) -> set[str]:
        return self.objects.keys() - {"manifest"}

    def put(self, name: str, file: Any, **condition: str) -> str:
        self.objects[name] = file.read()
        self.history.append(dict(self.objects))
        return "tag"

    def ignores_conditions(self) -> bool:
        return False

    def remove(self, names: Any) -> None:
        for name in names:
            del self.objects[name]
        self.history.append(dict(self.objects))
