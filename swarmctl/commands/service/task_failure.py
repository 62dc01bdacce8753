"""What messages say about a task: its name, why it has failed, and the end of its log."""

from __future__ import annotations

import contextlib
import re
import threading

from swarmctl.client import Client
from swarmctl.commands.lookup import path_of
from swarmctl.commands.service.logs import frames
from swarmctl.commands.task_table import Names, Task, task_name
from swarmctl.errors import CliError
from swarmctl.humanize import printable

LOG_LINES = 10
LOG_TIMEOUT_SECONDS = 30.0
_NO_ERROR = {"complete": "its command ended with exit code 0"}
_CAUSE = re.compile(r" due to failure or early termination of task (\w+)")


def placed_name(task: Task, names: Names) -> str:
    """Return `web.2 on h3`; `agent on h3` for a global service; `web.2` until it has a node."""
    node = names.node(task.get("NodeID", ""))
    name = task_name(task, names) if task.get("Slot") else names.service(task.get("ServiceID", ""))
    return f"{name} on {node}" if node else name


def reason_of(task: Task, names: Names) -> str:
    """Return one line with the name of a task that has ended, and its error."""
    status = task["Status"]
    error = status.get("Err") or _NO_ERROR.get(status["State"], "it was stopped")
    return printable(f"{placed_name(task, names)}: {error}", keep="")


def split_cause(message: str) -> tuple[str, str]:
    """Return the message of an UpdateStatus without the task that it blames, and that task's id.

    The id is "" if the message names none.
    """
    found = _CAUSE.search(message)
    return _CAUSE.sub("", message), found[1] if found else ""


def with_log(client: Client, text: str, task: Task | None) -> str:
    """Return `text`, and below it the last log lines of `task` if its container has failed."""
    if task is None or task["Status"]["State"] != "failed":
        return text
    return f"{text}\n{last_lines(client, task)}"


def last_lines(client: Client, task: Task) -> str:
    """Return the end of a task's log with a heading, or why there is none."""
    data, errors = bytearray(), []
    reader = client.clone()

    def read() -> None:
        query = {"stdout": "1", "stderr": "1", "tail": str(LOG_LINES)}
        try:
            with contextlib.closing(reader):
                chunks = reader.get(f"{path_of('task', task['ID'])}/logs", query).chunks()
                is_tty = (task.get("Spec", {}).get("ContainerSpec") or {}).get("TTY")
                for _, piece in ((1, chunk) for chunk in chunks) if is_tty else frames(chunks):
                    data.extend(piece)
        except CliError as error:
            errors.append(error.message)

    # A busy node needs several seconds. The timeout is for a node that never ends its log.
    thread = threading.Thread(target=read, daemon=True)
    thread.start()
    thread.join(LOG_TIMEOUT_SECONDS)
    lines = bytes(data).decode("utf-8", "replace").splitlines()[-LOG_LINES:]
    if lines:
        return "\n".join(["Last log lines:", *(f"  {printable(line)}" for line in lines)])
    if thread.is_alive() or errors:
        return printable(f"Its log cannot be read: {errors[0] if errors else 'no response'}")
    return "Its log is empty."
