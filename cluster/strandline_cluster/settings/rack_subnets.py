"""Parses the broker setting `rack_subnets`, such as `a=10.0.0.0/19,b=10.0.32.0/19`.

Brokers, the operator and `strandline apply` share this parser. A rule in the Cluster's CRD checks the same syntax.
"""

import re
from ipaddress import IPv4Network, IPv6Network, ip_interface
from typing import Final

type Subnet = IPv4Network | IPv6Network

NO_RACK: Final = "none"
"""A consumer with this rack reads from leaders. It is valid both as `client.rack` and as the rack of a subnet."""

_ENTRY: Final = re.compile(r"(?P<rack>[^=]+)=(?P<subnet>[^=]+)")
_EXAMPLES: Final = "10.0.32.0/19 or 2001:db8:1::/64"


def parse_rack_subnets(text: str) -> dict[Subnet, str]:
    """Return the rack of each subnet. Commas or white space separate entries. Raises ValueError with advice."""
    racks: dict[Subnet, str] = {}
    for entry in re.sub(r" *= *", "=", text).replace(",", " ").split():
        match = _ENTRY.fullmatch(entry)
        if match is None:
            raise ValueError(
                f"{entry!r} is not RACK=SUBNET; name the rack of each subnet, as in a=10.0.0.0/19,a=10.1.0.0/19"
            )
        rack, subnet = match["rack"], _parse_subnet(match["subnet"])
        if racks.setdefault(subnet, rack) != rack:
            raise ValueError(f"{subnet} is in both {racks[subnet]} and {rack}; give it one rack")
    return racks


def _parse_subnet(text: str) -> Subnet:
    try:
        interface = ip_interface(text)
    except ValueError:
        raise ValueError(f"{text!r} is not a subnet such as {_EXAMPLES}") from None
    _, _, prefix_length = text.partition("/")
    if not prefix_length.isdigit():
        raise ValueError(f"{text} needs a prefix length, as in {_EXAMPLES}")
    if interface.ip != interface.network.network_address:
        raise ValueError(f"{text} is not the start of a subnet (did you mean {interface.network}?)")
    if getattr(interface.ip, "ipv4_mapped", None) is not None:
        raise ValueError(f"{text} is IPv4-mapped; write it as an IPv4 subnet")
    return interface.network
