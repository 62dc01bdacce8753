"""Limits how much work one node can cause on the leader per second.

Docker Engine nodes stay far below these limits. They are meant for nodes that are broken or
controlled by an attacker.
"""

from __future__ import annotations

# Maximum updates in one report on tasks or volumes, as many as Docker Engine nodes send. More are
# refused.
UPDATES_PER_CALL_MAX = 1024
# Updates of tasks and volumes that one node sends, at once and per second. At the limit the call is
# refused: a Docker Engine node opens a new session then, and reports again.
UPDATES_BURST = 20_000
UPDATES_PER_SECOND = 2_000
# Bytes that one node adds to the log with reports on its tasks, at once and per second. At the
# limit its reports stay queued, where a newer report on a task replaces the older one.
REPORT_BYTES_BURST = 8 << 20
REPORT_BYTES_PER_SECOND = 512 << 10
# Maximum reports of one node that are written together; the others follow a tenth of a second
# later. To replace a thousand failed tasks in one step would block the event loop for 100 ms. Each
# `PORTS_PER_REPORT` published ports in a report count as one more report.
REPORTS_PER_WRITE_MAX = 128
PORTS_PER_REPORT = 128
# Changes of one node's description within its session, at once and per second. At the limit the
# node waits. Each root rotation makes two.
DESCRIPTIONS_BURST = 12
DESCRIPTIONS_PER_SECOND = 0.5
