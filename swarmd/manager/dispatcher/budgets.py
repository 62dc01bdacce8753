"""Limits how much work one node can cause on the leader per second.

Stock nodes stay far below these limits. They are meant for nodes that are broken or controlled by
an attacker.
"""

from __future__ import annotations

# Maximum updates in one report on tasks or volumes, as many as stock nodes send. More are refused.
updates_per_call_max = 1024
# Updates of tasks and volumes that one node sends, at once and per second. At the limit the call is
# refused: a stock node opens a new session then, and reports again.
updates_burst = 20_000
updates_per_second = 2_000
# Bytes that one node adds to the log with reports on its tasks, at once and per second. At the
# limit its reports stay queued, where a newer report on a task replaces the older one.
report_bytes_burst = 8 << 20
report_bytes_per_second = 512 << 10
# Maximum reports of one node that are written together; the others follow a tenth of a second
# later. To replace a thousand failed tasks in one step would block the event loop for 100 ms. Each
# `ports_per_report` published ports in a report count as one more report.
reports_per_write_max = 128
ports_per_report = 128
# Changes of one node's description within its session, at once and per second. At the limit the
# node waits. Each root rotation makes two.
DESCRIPTIONS_BURST = 12
DESCRIPTIONS_PER_SECOND = 0.5
