"""Whole nodes in virtual time: the checks of docs/reference/guarantees.md while faults stand.

Each host runs the shipped `SwarmNode` on real files. Only sockets with TLS and HTTP/2 (`network`)
and threads (`hosts`) are replaced. `scenario` chooses faults and operators' commands by a seed,
`safety` checks what must never happen, and `progress` what must happen within a bound.

    python -m tests.sim.nightly --only nodes --seed 17
"""
