"""Turns a volume's binding into a change of the store."""

from __future__ import annotations

from collections.abc import Callable

from swarmd.cluster.model.volumes import BINDINGS, Binding, binding_key
from swarmd.cluster.planning import Create, Update
from swarmd.cluster.store import View


def store_binding(view: View, binding: Binding, new_id: Callable[[], str]) -> list[Create | Update]:
    """Return the change that stores `binding`, or none if it is stored already."""
    key = binding_key(binding.volume)
    resource = BINDINGS.find(view, key)
    if resource is None:
        return [Create(BINDINGS.new(new_id(), key, binding))]
    if BINDINGS.value_of(resource) == binding:
        return []
    return [Update(BINDINGS.updated(resource, binding))]
