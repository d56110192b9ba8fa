"""Tells the user which image a Cluster's brokers should run. These functions make no requests.

The operator cannot tell from an image's name which formats it supports. An unsafe downgrade is therefore stopped by the
older broker itself, which rejects its volume and exits. The rolling update then waits at that pod.
"""

import re
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from strandline_cluster.formats import FORMAT_VERSION
from strandline_cluster.model import BrokerLease, Object
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import first_names
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.images import is_later_release, is_same_version
from strandline_operator.kubernetes.observed import broker_image
from strandline_operator.kubernetes.pods import broker_id_of, broker_status, termination_lines

# Released brokers exit with this text, so it cannot change.
_VOLUME_IS_NEWER: Final = re.compile(r"meta\.json has version \d+, but this broker supports")


def image_problems(
    blueprint: Blueprint, pods: Iterable[Object], leases: Iterable[BrokerLease]
) -> Iterator[Problem]:
    """Yield a downgrade that has stopped, or else a note if the brokers do not run the operator's image."""
    brokers = [pod for pod in pods if broker_id_of(pod) is not None]
    # After `spec.image` was corrected, a pod with the older image only awaits its replacement.
    rejecting_names = sorted(
        pod["metadata"]["name"]
        for pod in brokers
        if _has_rejected_volume(pod) and is_same_version(_image_of(pod), blueprint.image)
    )
    if rejecting_names:
        image = _image_to_restore(blueprint, brokers) or "the newer image that last used the volume"
        message = (
            f"{blueprint.image} is too old for the volume of {first_names(rejecting_names)} and could lose records, "
            f"so it does not start; set spec.image to {image}. The volume is unchanged: do not delete or edit it"
        )
        yield Problem(Reason.DOWNGRADE_REJECTED, message)
    elif not blueprint.same_version:
        yield _image_differs(blueprint, leases)


def _image_differs(blueprint: Blueprint, leases: Iterable[BrokerLease]) -> Problem:
    operator_image = blueprint.settings.image
    has_newer_format = any(lease.format_version > FORMAT_VERSION for lease in leases)
    if has_newer_format or is_later_release(blueprint.image, operator_image):
        remedy = "the brokers are newer, so upgrade the operator, or read the upgrade guide before you roll them back"
    else:
        remedy = "if the operator's is newer, set spec.image to it, which upgrades the brokers with a rolling restart"
    message = f"the brokers' image is {blueprint.image}, but the operator's is {operator_image}; {remedy}"
    return Problem(Reason.IMAGE_DIFFERS, message)


def _has_rejected_volume(pod: Object) -> bool:
    return not broker_status(pod).get("ready") and any(map(_VOLUME_IS_NEWER.search, termination_lines(pod)))


def _image_to_restore(blueprint: Blueprint, brokers: Collection[Object]) -> str | None:
    """Return the image of a broker that still works, or else the last image with which all brokers were ready."""
    ready_images = sorted(_image_of(pod) for pod in brokers if broker_status(pod).get("ready"))
    for image in (*ready_images, blueprint.running_image):
        if image and not is_same_version(image, blueprint.image):
            return image
    return None


def _image_of(pod: Object) -> str:
    return broker_image(pod.get("spec") or {})
