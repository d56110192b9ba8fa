"""Computes the intersection of two lists of NetworkPolicy peers, or of two lists of CIDRs.

A *peer* is one entry in the `from` list of an ingress rule. It admits *sources* of traffic: either the addresses in an
`ipBlock`, or the pods that match a namespace selector and a pod selector. A list admits a source if any of its peers
does.

During a rolling update, `exposure` lets a port lose clients but not gain any. For example, if the spec changes the
admitted namespaces from A and B to B and C, the port admits only B until the update ends. Kubernetes has no way to
require two lists at once, so this module writes a new list for the sources that both admit.

The module looks only at the peers, and not at the pods that exist. It therefore cannot tell whether the pods of one
peer have addresses in the `ipBlock` of another. In any such doubt it leaves the sources out. A result may thus be too
narrow, but it never admits a source that one of the lists rejects.
"""

import ipaddress
from collections.abc import Sequence
from typing import Final, NamedTuple

from strandline_cluster.model import Object

Peers = list[Object] | None
"""The `from` of an ingress rule. As in `spec.networkPolicy`, None admits every source and an empty list admits none."""

# Kubernetes gives every namespace this label, with the namespace's name as its value.
_NAMESPACE_NAME: Final = "kubernetes.io/metadata.name"
# An overlap is the intersection of one current peer with one wanted peer. The result becomes the current list of the
# next edit, so several edits during one update could multiply their number. Overlaps beyond this limit are left out.
_MAX_OVERLAPS: Final = 100


class _Requirement(NamedTuple):
    """One condition of a label selector, in the form of `matchExpressions`. A `matchLabels` entry has the operator In."""

    key: str
    operator: str
    values: frozenset[str]


def common_peers(current: Peers, wanted: Peers, namespace: str) -> Peers:
    """Return peers for the sources that both lists admit. `namespace` is that of the NetworkPolicy."""
    if current is None or admits_all(current, wanted, namespace):
        return wanted
    if wanted is None:
        return current
    # A current peer stays whole if `wanted` admits all of its sources. Of the others, only the overlaps stay.
    kept = [peer for peer in current if admits_all(wanted, [peer], namespace)]
    overlaps: list[Object] = []
    for current_peer in current:
        for wanted_peer in wanted:
            overlap = _overlap(current_peer, wanted_peer, namespace)
            if overlap is None or len(overlaps) == _MAX_OVERLAPS:
                continue
            if not admits_all([*kept, *overlaps], [overlap], namespace):
                overlaps.append(overlap)
    return [*kept, *overlaps]


def admits_all(outer: Peers, inner: Peers, namespace: str) -> bool:
    """Return whether `outer` certainly admits every source that `inner` admits."""
    if outer is None:
        return True
    if inner is None:
        return False
    return all(any(_contains(candidate, peer, namespace) for candidate in outer) for peer in inner)


def common_ranges(current: Sequence[str], wanted: Sequence[str]) -> list[str]:
    """Return the CIDRs of the addresses that are in both lists of CIDRs.

    Two CIDRs are either disjoint, or one contains the other. The intersection therefore consists of each CIDR that lies
    within a CIDR of the other list.
    """
    ranges = [cidr for cidr in wanted if any(_is_subnet(cidr, other) for other in current)]
    for cidr in current:
        if cidr not in ranges and any(_is_subnet(cidr, other) for other in wanted):
            ranges.append(cidr)
    return ranges


def _contains(outer: Object, inner: Object, namespace: str) -> bool:
    """Return whether the peer `outer` certainly admits every source of the peer `inner`."""
    if outer == inner:
        return True
    if "ipBlock" in outer and "ipBlock" in inner:
        return _block_contains(outer["ipBlock"], inner["ipBlock"])
    if "ipBlock" in outer or "ipBlock" in inner:
        return False
    covers_namespaces = _implies(
        _namespace_requirements(inner, namespace), _namespace_requirements(outer, namespace)
    )
    return covers_namespaces and _implies(_pod_requirements(inner), _pod_requirements(outer))


def _overlap(first: Object, second: Object, namespace: str) -> Object | None:
    """Return a peer for the sources of both peers, or None if they are not known to have any."""
    if "ipBlock" in first and "ipBlock" in second:
        return _block_overlap(first["ipBlock"], second["ipBlock"])
    if "ipBlock" in first or "ipBlock" in second:
        return None
    namespaces = _selector(
        [*_namespace_requirements(first, namespace), *_namespace_requirements(second, namespace)]
    )
    pods = _selector([*_pod_requirements(first), *_pod_requirements(second)])
    if namespaces is None or pods is None:
        return None
    return {"namespaceSelector": namespaces, "podSelector": pods}


def _namespace_requirements(peer: Object, own_namespace: str) -> list[_Requirement]:
    """Return what a peer requires of a source's namespace. Without a selector, it requires the policy's namespace."""
    if peer.get("namespaceSelector") is None:
        return [_Requirement(_NAMESPACE_NAME, "In", frozenset({own_namespace}))]
    return _requirements(peer["namespaceSelector"])


def _pod_requirements(peer: Object) -> list[_Requirement]:
    return _requirements(peer.get("podSelector") or {})


def _requirements(selector: Object) -> list[_Requirement]:
    labels = selector.get("matchLabels") or {}
    requirements = [_Requirement(key, "In", frozenset({value})) for key, value in labels.items()]
    for entry in selector.get("matchExpressions") or ():
        values = frozenset(entry.get("values") or ())
        requirements.append(_Requirement(entry.get("key", ""), entry.get("operator", ""), values))
    return requirements


def _implies(given: Sequence[_Requirement], required: Sequence[_Requirement]) -> bool:
    """Return whether every set of labels that meets `given` certainly meets `required` too.

    For example, "team in (a)" implies "team in (a, b)". A requirement with another operator than In is implied only by
    an identical one.
    """

    def follows(requirement: _Requirement, fact: _Requirement) -> bool:
        both_list_values = requirement.operator == "In" and fact.operator == "In"
        if requirement.key == fact.key and both_list_values:
            return fact.values <= requirement.values
        return requirement == fact

    return all(any(follows(requirement, fact) for fact in given) for requirement in required)


def _selector(requirements: Sequence[_Requirement]) -> Object | None:
    """Return one label selector with all these requirements, or None if their In requirements contradict each other.

    The In requirements for a label are merged into one that has their common values.
    """
    allowed_values: dict[str, frozenset[str]] = {}
    expressions: list[Object] = []
    for key, operator, values in dict.fromkeys(requirements):
        if operator == "In":
            allowed_values[key] = allowed_values.get(key, values) & values
        elif values:
            expressions.append({"key": key, "operator": operator, "values": sorted(values)})
        else:
            expressions.append({"key": key, "operator": operator})
    for key, values in allowed_values.items():
        if not values:
            return None
        expressions.append({"key": key, "operator": "In", "values": sorted(values)})
    return {"matchExpressions": expressions} if expressions else {}


def _block_contains(outer: Object, inner: Object) -> bool:
    """Return whether one `ipBlock` contains another. A *hole* is a CIDR in a block's `except`."""
    if not _is_subnet(inner["cidr"], outer["cidr"]):
        return False
    # Addresses that `outer` excludes must be either outside `inner`, or excluded by `inner` too.
    for hole in outer.get("except") or ():
        overlaps = _is_subnet(hole, inner["cidr"]) or _is_subnet(inner["cidr"], hole)
        if overlaps and not any(_is_subnet(hole, inner_hole) for inner_hole in inner.get("except") or ()):
            return False
    return True


def _block_overlap(first: Object, second: Object) -> Object | None:
    """Return a peer for the addresses in both blocks, or None: the smaller CIDR without the holes of either block."""
    ranges = common_ranges([first["cidr"]], [second["cidr"]])
    if not ranges:
        return None
    cidr = ranges[0]
    holes = [*(first.get("except") or ()), *(second.get("except") or ())]
    if any(_is_subnet(cidr, hole) for hole in holes):
        return None
    block: Object = {"cidr": cidr}
    holes_inside = sorted({hole for hole in holes if _is_subnet(hole, cidr)})
    if holes_inside:
        block["except"] = holes_inside
    return {"ipBlock": block}


def _is_subnet(inner: str, outer: str) -> bool:
    try:
        small = ipaddress.ip_network(inner.strip(), strict=False)
        large = ipaddress.ip_network(outer.strip(), strict=False)
    except ValueError:
        return False  # The API server rejects a malformed CIDR, so it admits no source.
    return small.network_address in large and small.prefixlen >= large.prefixlen
