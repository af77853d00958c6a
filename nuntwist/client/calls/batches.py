"""Submits the writes of ``set_many`` and the reads of ``get_many`` in batches.

A request costs much more than a small value, so consecutive writes are combined in transactions.
:mod:`nuntwist.client.requests` explains how each key still gets its own outcome.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from nuntwist.client.driver import Backend
from nuntwist.client.errors import Invalid, NuntwistError, WrongType
from nuntwist.client.requests import MAX_IN_FLIGHT, PendingRequest, Reply, RequestKind
from nuntwist.client.values import Body, encode, plain_scalar
from nuntwist.client.values.dropped_fields import TypedReads
from nuntwist.client.waiting import AbortCall

BATCH_KEYS: Final = 1_000
"""How many keys ``set_many`` and ``get_many`` queue before they wait for the responses."""
COMBINED_KEYS: Final = 200
"""The maximum number of writes in a combined request. The node serves no other client while it
applies them."""
COMBINED_BYTES: Final = 256 << 10
"""The maximum size of the values in a combined request."""
COMBINED_ELEMENTS: Final = 2_000
"""The maximum number of array elements in a combined request. If an index has to process too many
at once, the node makes its watchers subscribe again. A key can be in several indexes, so a request
with arrays also has no more writes than pipelining would send together."""

type Writes = list[dict[str, Any]]
"""The parameters of several ``set`` requests."""


def encode_batches(
    pairs: Iterable[object], shared: dict[str, Any], reads: TypedReads
) -> Iterator[Writes]:
    """Encode pairs of a key and a value, and yield them in batches.

    :param shared: the parameters that all writes have.
    :raise Invalid: for an invalid pair, after the writes before it have been yielded.
    """
    batch: Writes = []
    for pair in pairs:
        try:
            batch.append(_write_of(pair, shared, reads))
        except Invalid:
            if batch:
                yield batch
            raise
        if len(batch) == BATCH_KEYS:
            yield batch
            batch = []
    if batch:
        yield batch


def _write_of(pair: Any, shared: dict[str, Any], reads: TypedReads) -> dict[str, Any]:
    # Test for a tuple first, because the tests for abstract classes are slow.
    is_sequence = isinstance(pair, tuple) or (
        isinstance(pair, Iterable) and not isinstance(pair, str | bytes | Mapping)
    )
    if not is_sequence or len(pair := tuple(pair)) != 2:
        raise WrongType("`values` takes a dict, or pairs of a key and a value")
    key = checked_key(pair[0])
    try:
        reads.note_set(key, pair[1])
        return {"key": key, "value": encode(pair[1]), **shared}
    except Invalid as error:
        raise naming_key(key, error) from None


def checked_key(given: object) -> str:
    """Return one of many keys as a plain string.

    :raise WrongType: if it is not a string.
    """
    key = plain_scalar(given)
    if not isinstance(key, str):
        raise naming_key(key, WrongType(f"a key is a str, not {type(key).__name__}"))
    return key


def naming_key(key: object, error: NuntwistError) -> NuntwistError:
    """Return a copy of an error that says which of many keys has caused it."""
    return type(error)(f"{key}: {error}", {**error.data, "key": key})


def submit_batch(backend: Backend, batch: Writes, reply: Reply) -> AbortCall:
    """Queue all writes of a batch.

    :param reply: gets the first error or None, when every write has an outcome.
    """
    errors: list[NuntwistError] = []
    unanswered = len(batch)

    def on_response(writes: Writes, outcome: Body | NuntwistError) -> None:
        nonlocal unanswered
        unanswered -= len(writes)
        if isinstance(outcome, NuntwistError) and not errors:
            errors.append(naming_key(writes[0]["key"], outcome))
        if not unanswered:
            reply(errors[0] if errors else None)

    def separate(writes: Writes) -> list[PendingRequest]:
        return [
            PendingRequest("set", write, RequestKind.WRITE, partial(on_response, [write]))
            for write in writes
        ]

    def combined(writes: Writes) -> PendingRequest:
        return PendingRequest(
            "transaction",
            {"operations": writes},
            RequestKind.WRITE,
            partial(on_response, writes),
            make_parts=partial(separate, writes),
        )

    requests = []
    for group in _groups(batch):
        # A combined request takes a round trip, in which pipelining sends MAX_IN_FLIGHT writes.
        if backend.combines_writes and len(group) >= MAX_IN_FLIGHT:
            requests.append(combined(group))
        else:
            requests.extend(separate(group))
    return _submit_all(backend, requests)


def submit_reads(backend: Backend, keys: Sequence[str], reply: Reply) -> AbortCall:
    """Queue a ``get`` for each of some distinct keys; there must be at least one.

    :param reply: gets the outcomes by key, when every read has one.
    """
    outcomes: dict[str, Body | Exception] = {}

    def on_response(key: str, outcome: Body | Exception) -> None:
        outcomes[key] = outcome
        if len(outcomes) == len(keys):
            reply(outcomes)

    requests = [
        PendingRequest("get", {"key": key}, RequestKind.READ, partial(on_response, key))
        for key in keys
    ]
    return _submit_all(backend, requests)


def _submit_all(backend: Backend, requests: list[PendingRequest]) -> AbortCall:
    give_ups = [backend.submit(request) for request in requests]
    # On a timeout, withdraw the requests in reverse order; otherwise each withdrawal would let the
    # next one be sent. Return the error of the first, which says whether anything was sent.
    return lambda: [give_up() for give_up in reversed(give_ups)][-1]


def _groups(batch: Writes) -> Iterator[Writes]:
    """Divide a batch into runs that fit one transaction, which may write each key only once."""
    group: dict[str, dict[str, Any]] = {}
    size = 0
    elements = 0
    for write in batch:
        value = bytes(write["value"])
        # The commas overestimate the elements, which is safe.
        new_elements = value.count(b",") + 1 if b"[" in value else 0
        max_keys = MAX_IN_FLIGHT if elements or new_elements else COMBINED_KEYS
        # A transaction could move a file between two keys, which single writes must not do.
        may_have_file = b'"file":' in value
        is_full = (
            len(group) >= max_keys
            or size + len(value) > COMBINED_BYTES
            or elements + new_elements > COMBINED_ELEMENTS
        )
        if is_full or may_have_file or write["key"] in group:
            yield list(group.values())
            group = {}
            size = 0
            elements = 0
        if may_have_file:
            yield [write]
            continue
        group[write["key"]] = write
        size += len(value)
        elements += new_elements
    yield list(group.values())
