"""Computes when a job with a cron expression runs next."""

from datetime import UTC, datetime, tzinfo
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

_ALIASES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class Cron:
    """A cron expression in a time zone.

    Daylight saving time is handled as in Debian's cron. If a job's fixed time occurs twice, the job
    runs once. If its time is skipped, it runs right after the clock has jumped forward.

    :param timezone: an IANA name, such as ``Europe/Berlin``; None for UTC.
    :ivar text: the expression and the time zone.
    :raise ValueError: if either is invalid, or the expression never matches.
    """

    def __init__(self, expression: str, timezone: str | None) -> None:
        self.text = f"{expression} {timezone or 'UTC'}"
        self._expression = _ALIASES.get(expression, expression)
        if self._expression.startswith("@"):
            raise ValueError(
                f"the cron expression {expression!r} is invalid: use {', '.join(_ALIASES)} or five"
                " fields"
            )
        self._zone: tzinfo = UTC
        try:
            if timezone not in (None, "UTC"):
                self._zone = ZoneInfo(timezone or "")
        except ZoneInfoNotFoundError, ValueError, OSError:
            raise ValueError(
                f"the time zone {timezone!r} is unknown: use a name such as Europe/Berlin"
            ) from None
        try:
            self.next_after(0)
        except (CronSimError, StopIteration) as error:
            reason = str(error).lower() or "it never matches"
            raise ValueError(f"the cron expression {expression!r} is invalid: {reason}") from None

    def next_after(self, milliseconds: int) -> int:
        """Return the first time after the given one that matches the cron expression. Both times
        are in milliseconds since 1970."""
        start = datetime.fromtimestamp(milliseconds // 1000, self._zone)
        times = (int(time.timestamp()) * 1000 for time in CronSim(self._expression, start))
        # An hour occurs twice when daylight saving time ends. During its second occurrence, CronSim
        # can return a time in the first, which is in the past.
        return next(time for time in times if time > milliseconds)
