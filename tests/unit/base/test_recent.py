"""The cache with a limited number of entries."""

from nuntwist.base.recent import Recent


def test_a_full_cache_drops_the_key_that_was_set_longest_ago() -> None:
    cache = Recent[str, int](2)
    cache["a"] = 1
    cache["b"] = 2
    cache["a"] = 3
    cache["c"] = 4
    assert cache == {"a": 3, "c": 4}


def test_reading_a_key_does_not_keep_it_in_the_cache() -> None:
    cache = Recent[str, int](2)
    cache["a"] = 1
    cache["b"] = 2
    assert cache["a"] == 1
    cache["c"] = 3
    assert cache == {"b": 2, "c": 3}
