"""All decisions of a cluster as pure code: no sockets, no clock, no random numbers.

The CA has two exceptions. Its keys and signatures use the randomness of the cryptography library,
and `ca.rotation_start` awaits external CAs through an interface that its caller provides.

Packages, from the lowest up: `model` (names, states, first objects), `store`, `raft` and `ca` (the
state and its rules), `planning` (the interface of the control loops), then the control loops,
called planners.
"""
