"""Where the uplink's rules go in iptables' chain FORWARD."""

from __future__ import annotations

import pytest

from swarmd.dataplane.kernel.firewall import rule_position


@pytest.mark.parametrize(
    ("rules", "position"),
    [
        ([], 1),
        (["-j DOCKER-USER", "-s 192.0.2.1/32 -j DROP"], 3),
        (["-j DOCKER-USER", "-j ufw-before-logging-forward", "-j ufw-reject-forward"], 2),
        (["-s 192.0.2.1/32 -j DROP", "-j REJECT --reject-with icmp-host-prohibited"], 2),
        (["-j DROP", "-j DOCKER-USER"], 3),
    ],
)
def test_the_rules_follow_the_operators_and_precede_a_general_rejection(
    rules: list[str], position: int
) -> None:
    listing = ["-P FORWARD DROP", *(f"-A FORWARD {rule}" for rule in rules)]
    assert rule_position(listing) == position
