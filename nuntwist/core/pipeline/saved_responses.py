"""The value of one session's key in the idempotency table
(:mod:`nuntwist.core.pipeline.idempotency`).

The value is JSON: ``[LOWEST, {NUMBER: [RESULT, ...]}]``.
"""

from collections.abc import Sequence
from typing import Final

from msgspec import Raw, Struct, json, structs

from nuntwist.core.protocol.calls.results import WriteResult
from nuntwist.errors import Error, ErrorKind

VISITOR_BYTES: Final = 8 << 10
"""The maximum bytes of responses that are saved for the retries of a visitor's session. This is
lower than ``CLIENT_BYTES``, because the saved responses are written to the log again with each
batch, and no rate limit counts those bytes."""
SAVED_RESULT: Final = 20 << 10
"""The maximum bytes of values in a result that is saved for retries. Only a plugin's command or an
application's function can return more."""
_NOT_SAVED: Final = Error(
    ErrorKind.TOO_LARGE, b"the request succeeded, but its result was too long to be saved"
)


class SavedResponses(Struct, array_like=True):
    """The responses to a session's latest writes, saved so that a retry does not run again.

    :ivar lowest: the lowest request number that may still run or be retried.
    :ivar responses: by request number. They stay encoded, because few are ever read again.
    """

    lowest: int
    responses: dict[int, Raw]

    def add(self, number: int, lowest: int, encoded: bytes) -> None:
        """Add the results of a request, encoded by :func:`encode_results`.

        :param lowest: the lowest request that has no response yet.
        """
        if lowest == self.lowest + 1:
            self.responses.pop(self.lowest, None)
        elif lowest > self.lowest:
            self.responses = {
                call_id: found for call_id, found in self.responses.items() if call_id >= lowest
            }
        self.lowest = max(self.lowest, lowest)
        self.responses[number] = Raw(encoded)

    def merge(self, other: SavedResponses) -> None:
        """Add the responses of another record of the same session."""
        self.lowest = max(self.lowest, other.lowest)
        both = other.responses | self.responses
        self.responses = {number: both[number] for number in sorted(both) if number >= self.lowest}

    def trim(self, most: int) -> None:
        """Drop the oldest responses until at most ``most`` bytes remain; always keep the latest."""
        size = sum(map(len, self.responses.values()))
        while size > most and len(self.responses) > 1:
            first = min(self.responses)
            size -= len(self.responses.pop(first))
            self.lowest = max(self.lowest, first + 1)

    def follows(self, number: int, answered: int) -> bool:
        """Whether a request is next in order: its predecessor has run, or the sender has its
        response.

        :param answered: the number up to which the sender has all responses.
        """
        return number - 1 in self.responses or number <= max(answered + 1, self.lowest)

    @property
    def next_number(self) -> int:
        """The lowest sequence number that a new request may have: one above all that have run or
        are too old to run."""
        return max(self.lowest, max(self.responses, default=0) + 1)

    def results(self, number: int) -> tuple[WriteResult, ...]:
        """Return the saved results of a request."""
        return json.decode(self.responses[number], type=tuple[WriteResult, ...])


def encode_results(results: Sequence[WriteResult]) -> bytes:
    """Encode the results of a request, to save them for retries. A result that is too long is
    replaced by an error, and an error loses its cause and its copy of the key's value."""
    return json.encode([_shortened(result) for result in results])


def _shortened(result: WriteResult) -> WriteResult:
    if not isinstance(result, Error):
        return _NOT_SAVED if result and sum(map(len, result.values)) > SAVED_RESULT else result
    # A saved response can outlive the key, so it must not hold a copy of the key's value. The cause
    # can name hidden fields, and a visitor could infer its length from the limits on saved bytes.
    return structs.replace(result, current=None, cause=b"")


decode_responses = json.Decoder(SavedResponses).decode
