"""One manager against a stock engine: (e) 1,000 nodes, (f) start-up, (g) `node ls`.

    python -m bench.manager [--only e,f,g] [--quick] [--json FILE]

Without a target, and only on request: (a) init, (b) join, (c) token rotation, (d) 32 writers.
Needs root and a stock dockerd. Each manager runs on its own host (a network namespace). swarmd and
the engine take turns in the same run; a ratio is the median of the pairwise ratios. The exit status
is 1 when a figure misses its target, except in a --quick run.
"""

from __future__ import annotations

import argparse
import sys

from bench import program
from bench.figures import Figures
from bench.scenarios import QUICK, SCENARIOS, Sizes, run


def options(arguments: list[str]) -> argparse.Namespace:
    """Parse the command line. Ends the program with a message if it is invalid."""
    parser = program.Options("bench.manager", __doc__)
    parser.add_names("--only", SCENARIOS, ["e", "f", "g"])
    return parser.parse_args(arguments)


def main(arguments: list[str]) -> int:
    """Measure and print. Returns the exit status."""
    args = options(arguments)
    program.require_managers("bench.manager")
    noted = Figures()
    with program.reported(noted, args.json):
        run(args.only, QUICK if args.quick else Sizes(), noted)
    return program.status(noted, args.quick)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
