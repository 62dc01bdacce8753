"""The Control service: checks an administrator's request, then runs it as one transaction.

Start at `service.Control`; the `validate_*` modules hold the rules, without any I/O.
"""

from swarmd.manager.controlapi.interfaces import ControlDeps
from swarmd.manager.controlapi.service import Control

__all__ = ["Control", "ControlDeps"]
