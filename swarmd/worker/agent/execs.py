"""Runs one exec command in a task, and relays its input and output through the leader.

Input is always read immediately, so that signals and a disconnect never queue behind standard input
that the command does not read. The client may therefore be at most `STDIN_WINDOW_BYTES` ahead of
the command. Output is read only as fast as the leader accepts it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator

from swarmd import api
from swarmd.base.aio import Tasks, until
from swarmd.base.errors import InvalidArgument, NotFound, SwarmError
from swarmd.transport.rpc.peer import RpcClient
from swarmd.worker.agent.session import opened
from swarmd.worker.agent.worker import Worker
from swarmd.worker.engine.base import Process

STDIN_WINDOW_BYTES = 1 << 20
OUTPUT_BYTES_MAX = 128 << 10
MESSAGE_OVERHEAD_BYTES = 256
# A Docker Engine drops the output that is unread two seconds after the command has exited, and
# 20.10 finishes no other exec in that container until the rest is read. So it is read whatever the
# client does. It fits into a few pipes and buffers.
LAST_OUTPUT_BYTES_MAX = 8 << 20
EXIT_CHECK_SECONDS = 0.4


async def serve_exec(client: RpcClient, worker: Worker, exec_id: str) -> None:
    """Accept a command and run it. Returns when the command ends or the client disconnects.

    Raises `SwarmError` if the leader does not send the command.
    """
    stream = client.server_stream("AgentBroker/AcceptExec", api.AcceptExecRequest(exec_id=exec_id))
    command = _Command(worker, exec_id)
    try:
        async with opened(stream), Tasks() as tasks:
            spec = (await anext(stream, api.ExecInput())).spec
            tasks.spawn(command.run(spec), "exec-run")
            publish = client.client_stream("AgentBroker/PublishExecOutput", command.output())
            tasks.spawn(publish, "exec-output")
            async for message in stream:
                command.on_input(message)
    finally:
        await command.close()


def _cost(message: api.ExecOutput) -> int:
    return message.ByteSize() + MESSAGE_OVERHEAD_BYTES


class _Command:
    def __init__(self, worker: Worker, exec_id: str) -> None:
        self._worker = worker
        self._process: Process | None = None
        self._output = deque([api.ExecOutput(exec_id=exec_id)])
        self._output_bytes, self._output_bytes_max = _cost(self._output[0]), OUTPUT_BYTES_MAX
        self._has_output, self._has_space = asyncio.Event(), asyncio.Event()
        self._stdin, self._stdin_ended = bytearray(), False
        self._window = STDIN_WINDOW_BYTES
        self._has_stdin = asyncio.Event()
        # As in the kernel, a signal that is still pending is not queued again.
        self._pending: dict[str, api.ExecInput] = {}
        self._has_pending = asyncio.Event()

    def on_input(self, message: api.ExecInput) -> None:
        kind = message.WhichOneof("input")
        if kind == "stdin":
            self._window -= len(message.stdin)
            if self._window < 0:
                raise InvalidArgument("the client has sent more input than it may")
            self._stdin += message.stdin
            self._stdin_ended |= not message.stdin
            self._has_stdin.set()
        elif kind in ("resize", "signal"):
            self._pending[message.signal] = message  # under "", the last size replaces earlier ones
            self._has_pending.set()

    async def output(self) -> AsyncIterator[api.ExecOutput]:
        while True:
            while not self._output:
                self._has_output.clear()
                await self._has_output.wait()
            message = self._output.popleft()
            self._output_bytes -= _cost(message)
            self._has_space.set()
            yield message
            if message.WhichOneof("output") in ("exit_code", "error"):
                return

    async def _send(self, message: api.ExecOutput) -> None:
        while self._output_bytes >= self._output_bytes_max:
            self._has_space.clear()
            await self._has_space.wait()
        last = self._output[-1] if self._output else None
        if last is not None and message.stdout and 0 < len(last.stdout) < OUTPUT_BYTES_MAX // 2:
            self._output_bytes -= _cost(last)
            message = api.ExecOutput(stdout=self._output.pop().stdout + message.stdout)
        self._output.append(message)
        self._output_bytes += _cost(message)
        self._has_output.set()

    async def run(self, spec: api.ExecSpec) -> None:
        try:
            task = self._worker.assigned.tasks.get(spec.task_id)
            if task is None:
                raise NotFound(f"task {spec.task_id} is not assigned to this node")
            process = self._process = await self._worker.executor.exec(task, spec)
            await process.start()
            await self._send(api.ExecOutput(window=STDIN_WINDOW_BYTES))
            async with Tasks() as tasks:
                tasks.spawn(self._write_stdin(process), "exec-stdin")
                tasks.spawn(self._control(process), "exec-control")
                while (output := await process.read()) is not None:
                    await self._wait_for_space(process)
                    await self._send(output)
            await self._send(api.ExecOutput(exit_code=await process.wait()))
        except SwarmError as error:
            await self._send(api.ExecOutput(error=error.message))

    async def _write_stdin(self, process: Process) -> None:
        while self._stdin or not self._stdin_ended:
            await self._has_stdin.wait()
            self._has_stdin.clear()
            data, self._stdin = bytes(self._stdin), bytearray()
            if data:
                await process.write(data)
                self._window += len(data)
                await self._send(api.ExecOutput(window=len(data)))
        await process.write(b"")

    async def _control(self, process: Process) -> None:
        while True:
            while not self._pending:
                self._has_pending.clear()
                await self._has_pending.wait()
            message = self._pending.pop(next(iter(self._pending)))
            if message.HasField("resize"):
                await process.resize(message.resize)
                continue
            try:
                await process.signal(message.signal)
            except SwarmError as error:
                text = f"SIG{message.signal} was not delivered: {error.message}"
                await self._send(api.ExecOutput(signal_error=text))

    async def _wait_for_space(self, process: Process) -> None:
        while self._output_bytes >= self._output_bytes_max:
            self._has_space.clear()
            if not await until(self._has_space, EXIT_CHECK_SECONDS):
                is_running = await process.is_running()
                self._output_bytes_max = OUTPUT_BYTES_MAX if is_running else LAST_OUTPUT_BYTES_MAX

    async def close(self) -> None:
        if self._process is not None:
            await self._process.close()
