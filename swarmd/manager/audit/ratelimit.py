"""Limits the audit entries from one cause: too many would displace older entries from the log."""

from __future__ import annotations

from collections import Counter

from swarmd.base.ratelimit import TokenBucket

# Maximum addresses that are counted one by one for the entries of a kind that were left out.
# Further ones are counted together.
ADDRESSES_MAX = 6
_OTHERS = "other addresses"


class EntryRate:
    """Limits the audit entries of each kind. The next entry written says how many were left out."""

    def __init__(self, burst: int, seconds_each: float) -> None:
        self._bucket = TokenBucket(burst, 1 / seconds_each)
        self._left_out: dict[str, Counter[str]] = {}  # kind -> address -> entries

    def take(self, kind: str, detail: str, now: float, address: str) -> str | None:
        """Return the text of an audit entry, or None if the entry is to be left out.

        `kind`: entries of the same kind share a limit. `detail`: the text without a note of how
        many entries were left out before. `address`: that of the node in the entry; empty if
        unknown.
        """
        if not self.allows(kind, now, address):
            return None
        left_out = self.summary(kind)
        return f"{detail} ({left_out})" if left_out else detail

    def allows(self, kind: str, now: float, address: str) -> bool:
        """Whether an entry is within the limit. If not, it is counted for `summary`."""
        if self._bucket.take(now, kind):
            return True
        counts = self._left_out.setdefault(kind, Counter())
        known = address in counts or len(counts) < ADDRESSES_MAX
        counts[address if known else _OTHERS] += 1
        return False

    def summary(self, kind: str) -> str:
        """Return a text about the entries left out since the last call; "" if there are none."""
        left_out = self._left_out.pop(kind, None)
        return _summary(left_out) if left_out else ""


def _summary(counts: Counter[str]) -> str:
    """Return a text: how many entries were left out, and from which addresses."""
    text = f"{counts.total()} more since the last such entry"
    shown = [f"{count} from {address}" for address, count in counts.most_common() if address]
    return f"{text}: {', '.join(shown)}" if shown else text
