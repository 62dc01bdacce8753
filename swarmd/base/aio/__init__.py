"""Supervised tasks, a worker thread and bounded channels. All asyncio tasks are started here."""

from swarmd.base.aio.changes import changes, subscribed, until_true
from swarmd.base.aio.channel import Channel, ChannelClosed
from swarmd.base.aio.serial import SerialExecutor
from swarmd.base.aio.tasks import (
    Tasks,
    alongside,
    cancel_and_wait,
    first_of,
    race,
    uninterrupted,
    until,
)

__all__ = [
    "Channel",
    "ChannelClosed",
    "SerialExecutor",
    "Tasks",
    "alongside",
    "cancel_and_wait",
    "changes",
    "first_of",
    "race",
    "subscribed",
    "uninterrupted",
    "until",
    "until_true",
]
