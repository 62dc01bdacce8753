"""The `swarmd` command: options, then the daemon."""

from __future__ import annotations

import signal


def main() -> None:
    """Console script. Exit status: 0 clean stop, 1 failed, 2 usage."""
    # A reload, or a closed terminal, would end the process during the second that the import of
    # the daemon takes. `daemon.run` handles the signal once the event loop runs.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    from swarmd.daemon.options import command

    command.main(prog_name="swarmd")


if __name__ == "__main__":
    main()
