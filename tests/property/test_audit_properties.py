"""`problems` finds every change of the lines in an audit log."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import given
from hypothesis import strategies as st

from swarmd.cluster.audit import START, Entry, StoredLog, Tail, decode, encode, problems

ENTRIES = st.lists(
    st.builds(
        Entry,
        time=st.floats(0, 4e9),
        action=st.sampled_from(["node-join", "settings"]),
        node=st.text(max_size=5),
        detail=st.text(max_size=20),
    ),
    min_size=1,
    max_size=8,
)


def written(entries: Sequence[Entry], before: Tail = START) -> StoredLog:
    lines, last = [], before
    for entry in entries:
        line, last = encode(last, entry)
        lines.append(line.removesuffix(b"\n"))
    return StoredLog(before.number + 1, last, lines)


@given(ENTRIES, st.sampled_from([START, Tail(41, "a" * 64)]))
def test_an_untouched_log_is_whole(entries: list[Entry], before: Tail) -> None:
    kept = written(entries, before)
    assert problems(kept) == []
    for number, (entry, line) in enumerate(zip(entries, kept.lines, strict=True), kept.first):
        assert b"\n" not in line
        found = decode(line)
        assert found is not None
        assert (found["Number"], found["Node"], found["Detail"]) == (
            number,
            entry.node,
            entry.detail,
        )


@given(ENTRIES, st.data())
def test_every_changed_byte_is_found(entries: list[Entry], data: st.DataObject) -> None:
    kept = written(entries)
    chosen = data.draw(st.integers(0, len(entries) - 1))
    line = bytearray(kept.lines[chosen])
    at = data.draw(st.integers(0, len(line) - 1))
    line[at] ^= data.draw(st.integers(1, 255))
    lines = [*kept.lines[:chosen], bytes(line), *kept.lines[chosen + 1 :]]
    assert problems(StoredLog(kept.first, kept.last, lines)) == [f"entry {chosen + 1} was changed"]


@given(ENTRIES, st.data())
def test_every_other_choice_of_lines_is_found(entries: list[Entry], data: st.DataObject) -> None:
    """Lines are removed anywhere, repeated, or put in another order."""
    kept = written(entries)
    numbers = st.integers(0, len(entries) - 1)
    chosen = data.draw(st.lists(numbers, max_size=len(entries) + 2))
    found = problems(StoredLog(kept.first, kept.last, [kept.lines[number] for number in chosen]))
    assert (found == []) == (chosen == list(range(len(entries))))


@given(ENTRIES, st.data())
def test_an_entry_that_was_written_anew_is_found(entries: list[Entry], data: st.DataObject) -> None:
    """Its own hash is right, but the next entry and the manager have the hash of the original."""
    kept = written(entries)
    chosen = data.draw(st.integers(0, len(entries) - 1))
    before = decode(kept.lines[chosen - 1]) if chosen else None
    tail = Tail(chosen, before["Hash"]) if before else START
    line, _ = encode(tail, Entry(1.0, "forged"))
    lines = [*kept.lines[:chosen], line, *kept.lines[chosen + 1 :]]
    assert problems(StoredLog(kept.first, kept.last, lines)) == [f"entry {chosen + 1} was replaced"]
