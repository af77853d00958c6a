"""A new node does not take the S3 prefix of a running one."""

from collections.abc import Callable
from datetime import UTC, datetime
from hashlib import sha256
from io import BytesIO
from typing import Any
from unittest.mock import Mock

import pytest

from nuntwist.errors import CorruptData, StartError, StorageUnavailable
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.snapshots.stores.heartbeat import RUNNING, PrefixHeartbeat
from nuntwist.storage.snapshots.stores.manifest import encode
from nuntwist.storage.snapshots.stores.s3 import MANIFEST, BucketCopy, Prefix
from tests.support.memory_nodes.bucket import Bucket

OTHER = b"of another node"


class Place(Bucket):
    """A prefix with conditional writes, and the time that a new node has waited.

    :ivar events: what happens after a number of seconds.
    :ivar around_put: runs each upload.
    """

    def __init__(self, **objects: bytes) -> None:
        super().__init__(objects, "shop")
        self.seconds = 0.0
        self.events: dict[float, Callable[[], object]] = {}
        self.around_put: Callable[[Callable[[], str]], str] = lambda put: put()

    def get(self, name: str) -> tuple[bytes, str] | None:
        content = self.objects.get(name)
        return None if content is None else (content, sha256(content).hexdigest())

    def put(self, name: str, file: Any, **condition: str) -> str:
        def upload() -> str:
            found = self.get(name)
            holds = {"IfNoneMatch": "*"} if found is None else {"IfMatch": found[1]}
            if condition and condition != holds:
                raise StorageUnavailable("it was changed meanwhile")
            return Bucket.put(self, name, file)

        return self.around_put(upload)

    def close(self) -> None:
        pass

    def sleep(self, seconds: float) -> None:
        self.seconds += seconds
        self.events.get(self.seconds, Mock())()

    def node(self, is_new: bool = True, **options: Any) -> BucketCopy:
        heartbeat = PrefixHeartbeat(self, self.sleep)
        return BucketCopy(MemoryFiles(), is_new, self, self, heartbeat=heartbeat, **options)


def test_a_new_node_takes_a_free_prefix_at_once_and_releases_it() -> None:
    place = Place()
    node = place.node()
    node.open(empty=True)
    assert (place.seconds, list(place.objects)) == (0, [RUNNING])
    node.close()
    assert place.objects == {}


def test_a_new_node_refuses_the_prefix_of_a_running_one_and_changes_nothing() -> None:
    place = Place(running=b"first")
    place.events[29] = lambda: place.objects.update(running=OTHER)
    node = place.node()
    with pytest.raises(StartError, match="Another node is running on s3://bucket/shop"):
        node.open(empty=True)
    node.close()
    assert (place.objects, place.history) == ({RUNNING: OTHER}, [])


@pytest.mark.parametrize(("age", "seconds"), [(0, 30), (7, 23), (18, 12), (25, 12), (86_400, 12)])
def test_the_successor_of_a_crashed_node_waits_until_the_object_is_old(
    age: int, seconds: int
) -> None:
    place = Place(running=OTHER)
    place.age = lambda name: age
    PrefixHeartbeat(place, place.sleep).claim()
    assert place.seconds == seconds
    assert place.objects[RUNNING] != OTHER


def test_a_node_that_could_not_reach_the_service_keeps_its_prefix() -> None:
    place = Place(running=b"from before the outage")
    place.age = lambda name: 600
    place.events[11] = lambda: place.objects.update(running=OTHER)
    with pytest.raises(StartError, match="Another node is running"):
        PrefixHeartbeat(place, place.sleep).claim()


@pytest.mark.parametrize(
    ("headers", "age"),
    [
        ({"date": "Sat, 01 Jan 2000 12:00:25 GMT"}, 25),
        ({"date": "Sat, 01 Jan 2000 11:59:00 GMT"}, 0),
        ({"date": "noon"}, 0),
        ({}, 0),
    ],
)
def test_an_age_is_measured_by_the_clock_of_the_service(headers: dict[str, str], age: int) -> None:
    client = Mock()
    client.get_object.return_value = {
        "Body": BytesIO(),
        "LastModified": datetime(2000, 1, 1, 12, tzinfo=UTC),
        "ResponseMetadata": {"HTTPHeaders": headers},
    }
    assert Prefix(client, "bucket", "shop").age(RUNNING) == age


def test_the_wait_ends_when_the_predecessor_stops() -> None:
    place = Place(running=OTHER)
    place.events[4] = place.objects.clear
    PrefixHeartbeat(place, place.sleep).claim()
    assert (place.seconds, list(place.objects)) == (4, [RUNNING])


def test_an_outage_during_the_wait_is_not_taken_for_silence() -> None:
    place = Place(running=OTHER)
    failing = Mock(side_effect=StorageUnavailable("there is no connection"))
    place.events[4] = lambda: setattr(place, "get", failing)
    with pytest.raises(StartError, match="no connection"):
        place.node().open(empty=True)
    assert place.history == []


@pytest.mark.parametrize("objects", [{}, {RUNNING: b"of a crashed node"}])
def test_only_one_of_two_new_nodes_gets_the_prefix(objects: dict[str, bytes]) -> None:
    place = Place(**objects)

    def after_another_node(put: Callable[[], str]) -> str:
        place.objects[RUNNING] = OTHER
        return put()

    place.around_put = after_another_node
    with pytest.raises(StartError, match="Another node"):
        PrefixHeartbeat(place, place.sleep).claim()


def test_a_claim_survives_a_lost_response_but_not_a_refusal() -> None:
    place = Place()
    # The retry of a request whose response was lost finds the object changed.
    place.around_put = lambda put: put() and put()
    PrefixHeartbeat(place, place.sleep).claim()
    place.around_put = Mock(side_effect=StorageUnavailable("access is denied"))
    with pytest.raises(StorageUnavailable, match="denied"):
        PrefixHeartbeat(place, place.sleep).claim()


def stopped_in_order() -> Place:
    """Return a prefix whose node has handed it over."""
    place = Place()
    node = place.node()
    node.open(empty=True)
    node.start_heartbeat()
    node.hand_over()
    node.close()
    return place


def is_handed_over(place: Place) -> bool:
    """Start a node that serves and then stops without its last snapshots."""
    node = place.node()
    node.open(empty=True)
    node.start_heartbeat()
    node.close()
    return node.is_handed_over


def test_a_hand_over_needs_no_wait_and_counts_for_one_start() -> None:
    place = stopped_in_order()
    assert [is_handed_over(place), is_handed_over(place), place.seconds] == [True, False, 0]


def test_the_wait_ends_with_a_hand_over() -> None:
    place = stopped_in_order()
    farewell = place.objects[RUNNING]
    place.objects[RUNNING] = OTHER
    place.events[4] = lambda: place.objects.update(running=farewell)
    assert (is_handed_over(place), place.seconds) == (True, 4)


def test_a_start_that_fails_passes_the_hand_over_on() -> None:
    place = stopped_in_order()
    node = place.node()
    node.open(empty=True)
    node.close()
    assert is_handed_over(place)


def test_a_restart_on_the_same_disk_ends_the_hand_over() -> None:
    place = stopped_in_order()
    node = place.node(is_new=False)
    node.open(empty=False)
    node.start_heartbeat()
    node.close()
    assert (node.is_handed_over, is_handed_over(place)) == (False, False)


@pytest.mark.parametrize(
    "change", ["copied prefix", "other service", "other manifest", "read prefix"]
)
def test_only_the_same_snapshots_in_the_same_prefix_are_handed_over(change: str) -> None:
    place = stopped_in_order()
    node = place.node()
    if change == "copied prefix":
        place.uri = lambda name="": f"s3://bucket/staging/{name}"
    elif change == "other service":
        node.service = "https://staging.test"
    elif change == "other manifest":
        place.objects[MANIFEST] = encode([])
    else:
        node.source = Place()
    node.open(empty=True)
    node.close()
    assert not node.is_handed_over


def test_a_node_withdraws_only_its_own_hand_over() -> None:
    place = stopped_in_order()
    PrefixHeartbeat(Place(), node_id=1).withdraw_farewell(place)
    assert list(place.objects) == [RUNNING]
    PrefixHeartbeat(Place(), node_id=0).withdraw_farewell(place)
    assert place.objects == {}


def test_a_failed_download_releases_the_prefix() -> None:
    place = Place(manifest=b"damaged")
    with pytest.raises(CorruptData):
        place.node().open(empty=True)
    assert list(place.objects) == [MANIFEST]


@pytest.mark.parametrize(("is_new", "empty"), [(False, False), (False, True), (True, False)])
def test_a_node_with_a_disk_does_not_wait_after_its_own_crash(is_new: bool, empty: bool) -> None:
    place = Place(running=b"%016x of its last run" % 0)
    node = place.node(is_new)
    node.open(empty)
    assert (place.seconds, place.history) == (0, [])
    node.start_heartbeat()
    node.close()
    assert [list(objects) for objects in place.history] == [[RUNNING], []]


def test_a_node_with_other_data_refuses_a_live_prefix_that_has_no_snapshots_yet() -> None:
    place = Place(running=b"first")
    place.events[9] = lambda: place.objects.update(running=OTHER)
    node = place.node(is_new=False)
    with pytest.raises(StartError, match="Another node is running"):
        node.open(empty=False)
    node.close()
    assert (place.objects, place.history) == ({RUNNING: OTHER}, [])


@pytest.mark.parametrize("state", ["suspended", "in conflict", "declared", "may be a copy"])
def test_a_node_leaves_the_object_alone_if_the_prefix_may_be_of_another(state: str) -> None:
    place = Place(running=OTHER)
    node = place.node(is_new=False, may_be_copy=state == "may be a copy")
    node.open(empty=False)
    if state == "suspended":
        node.suspend("the data directory was copied")
    elif state == "declared":
        node.forget_manifests()
    elif state == "in conflict":
        place.objects[MANIFEST] = OTHER
        with pytest.raises(StorageUnavailable):
            node.find_lost()
    node.start_heartbeat()
    node.close()
    assert place.history == []


def test_the_first_beat_after_a_claim_waits() -> None:
    place = Place()
    heartbeat = PrefixHeartbeat(place)
    heartbeat.claim()
    heartbeat.run(lambda: True, wait_for_stop=lambda seconds: True)
    assert [list(objects) for objects in place.history] == [[RUNNING], []]


def test_the_object_changes_every_ten_seconds_also_after_a_failure() -> None:
    place = Place()
    failing = Mock(side_effect=StorageUnavailable("there is no connection"))
    working = place.around_put
    place.events[10] = lambda: setattr(place, "around_put", failing)
    place.events[20] = lambda: setattr(place, "around_put", working)

    def wait_for_stop(seconds: float) -> bool:
        place.sleep(seconds)
        return place.seconds > 30

    PrefixHeartbeat(place).run(lambda: True, wait_for_stop)
    *beats, last = place.history
    assert (len({objects[RUNNING] for objects in beats}), last) == (3, {})
