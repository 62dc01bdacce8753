"""Regular expressions from clients, matched by RE2, whose syntax Go's `regexp` has too.

RE2 takes time in proportion to the text. Python's `re` can take hours for a short pattern, and
nothing stops it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

import re2

# For all patterns of one matcher. This also bounds the time to compile them.
MEMORY_BYTES_MAX = 1 << 20

_OPTIONS = re2.Options()
_OPTIONS.max_mem = MEMORY_BYTES_MAX
_OPTIONS.log_errors = False


def matcher(patterns: Iterable[str]) -> Callable[[str], bool]:
    """Return a function that tells whether one of `patterns` occurs in a text.

    An invalid pattern occurs in none, as in the engine's filters. Patterns that together need more
    than `MEMORY_BYTES_MAX` all count as invalid.
    """
    compiled = re2.Set.SearchSet(_OPTIONS)
    for pattern in patterns:
        with suppress(re2.error):
            compiled.Add(pattern.encode(errors="replace"))
    try:
        compiled.Compile()
    except re2.error:
        return lambda _: False
    return lambda text: bool(compiled.Match(text.encode(errors="replace")))
