"""Names the user and the missing permission in authorization errors.

Three steps produce a message such as "User:alice needs the permission Write on the topic":

1. The decorator `needs` declares which operation a command performs on each type of resource.
2. `remember_user` records the client settings when the command starts.
3. After a denial, `advice` combines both. It finds them in click's context, so callers need not pass them along.

Most Kafka responses carry only an error code, so each command declares the permissions that it needs. The text uses
only what the client knows already, so it does not reveal whether a resource exists.
"""

import functools
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

import click

from strandline_cli.output import Command
from strandline_client.kafka.settings import user_of

# Keys in the `meta` of click's context, for the values of `remember_user` and `needs`.
_SETTINGS: Final = "strandline.settings"
_NEEDS: Final = "strandline.needs"
# The names of a tenant's users begin with its prefix, which by default is its namespace and a dot.
_TENANT_USER: Final = re.compile(r"User:([a-z0-9-]+\.)[^@]+")
# By error name, the type of the resource that was denied, spelled as a keyword argument of `needs`.
_RESOURCES: Final = {
    "TOPIC_AUTHORIZATION_FAILED": "topic",
    "GROUP_AUTHORIZATION_FAILED": "group",
    "CLUSTER_AUTHORIZATION_FAILED": "cluster",
    "TRANSACTIONAL_ID_AUTHORIZATION_FAILED": "transactional_id",
}


def needs(**operations: str) -> Callable[[Command], Command]:
    """Declare a command's operation by resource type, as in `topic="Write"`. The default is Describe."""

    def declare(command: Command) -> Command:
        @functools.wraps(command)
        def run(*args: Any, **options: Any) -> Any:
            click.get_current_context().meta[_NEEDS] = operations
            return command(*args, **options)

        return run

    return declare


def remember_user(ctx: click.Context, settings: Mapping[str, str]) -> None:
    """Record the client settings that identify the running command's user."""
    ctx.meta[_SETTINGS] = settings


def advice(error_name: str, message: str = "") -> str | None:
    """Return what the user can do about an error such as TOPIC_AUTHORIZATION_FAILED, or None if there is no advice.

    `message` is the broker's own text. If it already names the missing permission, the advice does not repeat it. If
    the user's name looks like that of a tenant's user, the advice also mentions the prefix that the tenant's resources
    need. An error that is not about authorization gets no advice.
    """
    resource = _RESOURCES.get(error_name)
    if resource is None:
        return None
    ctx = click.get_current_context(silent=True)
    meta = ctx.meta if ctx is not None else {}
    user = user_of(meta[_SETTINGS]) if _SETTINGS in meta else "your user"
    operation = meta.get(_NEEDS, {}).get(resource, "Describe")
    steps = []
    message_names_permission = f" is missing permission {operation.split()[0]} " in message
    if not message_names_permission:
        steps.append(f"{user} needs the permission {operation} on the {resource.replace('_', ' ')}")
    tenant_match = _TENANT_USER.fullmatch(user)
    if tenant_match and resource != "cluster":
        steps.append(
            f"if this is a tenant's user, the name must begin with the tenant's prefix, such as \"{tenant_match[1]}\""
        )
    return "; ".join(steps) or None
