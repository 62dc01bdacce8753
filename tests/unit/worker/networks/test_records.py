"""How records are stored, and which containers without a record are adopted."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmd.cluster.model.networks import ATTACHMENT_LABEL, REQUESTED_LABEL
from swarmd.worker.networks.inspection import Inspection, RunState
from swarmd.worker.networks.records import AttachmentRecord, AttachmentRecords, adopted_record

KEY = "k" * 25
# As version 0.2.0 writes them for `docker run --publish 88:80`.
LABELS = {
    ATTACHMENT_LABEL: KEY,
    REQUESTED_LABEL: '{"Dns": [], "PortBindings": {"80/tcp": [{"HostIp": "", "HostPort": "88"}]}}',
}
CONTAINER = Inspection("c1", "web", RunState.RUNNING, dns_servers=("10.0.1.1",))


@pytest.mark.parametrize("image", [{}, LABELS | {ATTACHMENT_LABEL: "o" * 25}])
def test_the_labels_that_swarmd_wrote_restore_the_record(image: dict[str, str]) -> None:
    assert adopted_record(CONTAINER, LABELS, image) == AttachmentRecord(
        KEY, "c1", {"80/tcp": [{"HostIp": "", "HostPort": "88"}]}, "10.0.1.1"
    )


def test_the_labels_of_an_image_or_a_task_are_ignored() -> None:
    assert adopted_record(CONTAINER, LABELS, LABELS) is None
    assert adopted_record(replace(CONTAINER, is_task=True), LABELS, {}) is None
    renamed_task = LABELS | {"com.docker.swarm.task.id": "t" * 25}
    assert adopted_record(CONTAINER, renamed_task, {}) is None


@pytest.mark.parametrize(
    "labels",
    [
        {ATTACHMENT_LABEL: ""},
        {ATTACHMENT_LABEL: "../tasks/x"},
        {REQUESTED_LABEL: '{"Other":' + "[" * 100_000},
        {REQUESTED_LABEL: '{"PortBindings": 1}'},
    ],
)
def test_malformed_labels_are_ignored(labels: dict[str, str]) -> None:
    assert adopted_record(CONTAINER, LABELS | labels, {}) is None


def test_a_record_outlasts_the_process_until_it_is_deleted(tmp_path: Path) -> None:
    record = AttachmentRecord(KEY, "c1", {"80/tcp": [{}], "81/tcp": None}, "10.0.1.1", ("::1",))
    AttachmentRecords(tmp_path).add(record)
    assert AttachmentRecords(tmp_path).of("c1") == record
    AttachmentRecords(tmp_path).delete(KEY)
    assert AttachmentRecords(tmp_path).of("c1") == AttachmentRecord("c1", "c1")
