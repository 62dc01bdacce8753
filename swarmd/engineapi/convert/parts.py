"""Rows and tables that several kinds of objects share."""

from __future__ import annotations

from swarmd import api
from swarmd.engineapi.convert.table import Field, Table

# The beginning of every stored object, and of every spec.
META = (
    Field("ID", "id", always=True),
    Field("Version", "meta.version", always=True),
    Field("CreatedAt", "meta.created_at", always=True),
    Field("UpdatedAt", "meta.updated_at", always=True),
)
ANNOTATIONS = (
    Field("Name", "annotations.name"),
    Field("Labels", "annotations.labels", always=True),
)
DRIVER = Table(api.Driver, Field("Name", "name"), Field("Options", "options"))
PLATFORM = Table(api.Platform, Field("Architecture", "architecture"), Field("OS", "os"))

_KIND_AND_VALUE = (Field("Kind", "kind"), Field("Value", "value"))
_NAMED = Table(api.NamedGenericResource, *_KIND_AND_VALUE)  # such as gpu=id1
_DISCRETE = Table(api.DiscreteGenericResource, *_KIND_AND_VALUE)  # such as ssd=3
GENERIC_RESOURCE = Table(
    api.GenericResource,
    Field("NamedResourceSpec", "named_resource_spec", _NAMED),
    Field("DiscreteResourceSpec", "discrete_resource_spec", _DISCRETE),
    needs="resource",
)
CPU_AND_MEMORY = (Field("NanoCPUs", "nano_cpus"), Field("MemoryBytes", "memory_bytes"))
RESOURCES = Table(
    api.Resources, *CPU_AND_MEMORY, Field("GenericResources", "generic", GENERIC_RESOURCE)
)
