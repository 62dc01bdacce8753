"""Cron expressions with a time zone, and the times that they name.

Clients and the daemon both use this module, which therefore imports nothing of the daemon.
"""

from __future__ import annotations

import difflib
import functools
import zoneinfo
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import NamedTuple

from cronsim import CronSim, CronSimError

EXPRESSION_CHARACTERS_MAX = 256
NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_EXAMPLE = 'expected MINUTE HOUR DAY MONTH WEEKDAY, such as "0 3 * * *" for every day at 03:00'
_ANY_DAY = datetime(2024, 1, 1, tzinfo=UTC)


class Cron(NamedTuple):
    """A valid expression in a known time zone; see `parse_cron`.

    `minutes` is the expression in five fields, `seconds` those within each of these minutes.
    """

    expression: str
    zone: str
    minutes: str
    seconds: tuple[int, ...]

    def next_after(self, moment: float) -> float:
        """Return the first time later than `moment`. Both are seconds since the epoch.

        Daylight saving time is treated as by Debian's cron. A fixed time of day that is skipped
        comes right after the gap, and one that is repeated comes only the first time. With `*` as
        minute or hour, the times follow the clock as it is. Raises ValueError if there is no such
        time within 50 years.
        """
        for time in self._times(moment - 60):
            if time > moment:
                return time
        raise ValueError(f"invalid schedule {self.expression!r}: it matches no date; {_EXAMPLE}")

    def _times(self, start: float) -> Iterator[float]:
        # From within a repeated hour, cronsim also returns times of its first pass.
        zone = UTC if self.zone == "UTC" else zoneinfo.ZoneInfo(self.zone)
        for minute in CronSim(self.minutes, datetime.fromtimestamp(start, zone)):
            yield from (minute.timestamp() + second for second in self.seconds)


@functools.lru_cache(maxsize=1024)
def parse_cron(expression: str, zone: str = "UTC") -> Cron:
    """Read a cron expression and the IANA name of its time zone.

    The expression has five fields, or six with the seconds first, or is one of `NICKNAMES`. Raises
    ValueError with a text that shows a valid expression or zone.
    """
    fields = NICKNAMES.get(expression.strip().lower(), expression).split()
    try:
        if len(expression) > EXPRESSION_CHARACTERS_MAX:
            raise CronSimError("too long")
        times = CronSim(" ".join(fields), _ANY_DAY)
    except CronSimError as error:
        shown = expression[:EXPRESSION_CHARACTERS_MAX]
        raise ValueError(f"invalid schedule {shown!r}: {str(error).lower()}; {_EXAMPLE}") from None
    check_zone(zone)
    cron = Cron(expression.strip(), zone, " ".join(fields[-5:]), tuple(sorted(times.seconds)))
    cron.next_after(_ANY_DAY.timestamp())
    return cron


def check_zone(zone: str) -> None:
    """Raise ValueError, with the most similar name, unless `zone` is an IANA time zone."""
    if zone == "UTC" or zone in _zones():
        return
    # Suggest only place names. The abbreviation most similar to CEST is EST, a very different zone.
    places = [name for name in _zones() if "/" in name and not name.startswith("Etc/")]
    spellings = {name.rpartition("/")[2].lower(): name for name in places}
    spellings |= {name.lower(): name for name in (*places, "UTC")}
    similar = difflib.get_close_matches(zone[:64].lower(), spellings, n=1, cutoff=0.8)
    example = spellings[similar[0]] if similar else "Europe/Berlin"
    raise ValueError(f'unknown time zone {zone[:64]!r}: expected a name such as "{example}"')


@functools.cache
def _zones() -> list[str]:
    # "localtime" would mean another zone on each host.
    return sorted(zoneinfo.available_timezones() - {"localtime"})
