"""`strandline users`: manages SCRAM users in a `strandline dev` cluster, in a users file, or through Kafka's API.

Passwords come from a prompt or standard input, because other users of the machine can see command-line arguments. Only
salted SCRAM credentials are stored. Running brokers reload changes automatically.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import os
import shlex
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from strandline_broker.seams.randomness import system_random
from strandline_broker.security.users import (
    DEFAULT_ITERATIONS,
    MAX_ITERATIONS,
    MIN_ITERATIONS,
    SALT_BYTES,
    SECRET_BYTES,
    ScramMechanism,
    UsersError,
    check_new_name,
    check_password,
    derive,
    parse_document,
    secret_of,
    users_of,
)
from strandline_cli.client.admin import protocol_admin
from strandline_cli.client.admin import users as remote
from strandline_cli.client.connection import Target, cluster_options
from strandline_cli.client.denials import needs
from strandline_cli.commands.words import Commands
from strandline_cli.output import output_option, print_object, printable, warn
from strandline_cli.store.layout import CLUSTER_NAME, DataDir, open_store
from strandline_cluster.model import USER, User
from strandline_cluster.user_credentials import (
    TooManyUsersError,
    UserEntry,
    change_credentials,
    client_key,
    entries_of,
    read_credentials,
)
from strandline_cluster.yaml_text import TextError, decode
from strandline_tiered.file_sync import sync_file

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

_MAX_INPUT_BYTES = 1 << 16
_REMOVAL = "{name} can no longer authenticate. Its ACLs and quotas stay, and apply to a new user of that name"

_file = click.option(
    "--file",
    "file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Users file (the brokers' sasl_users_file), in YAML or, if named *.json, JSON.  [default: the cluster's users]",
)


class _Mechanism(click.Choice[str]):
    """A SCRAM mechanism in any letter case. With `case_sensitive=False`, help would show the names in lower case."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Parse the option's value."""
        return str(super().convert(str(value).upper(), param, ctx))


@click.group(cls=Commands, default="list")
def users() -> None:
    """Add, remove and list SASL users.

    With --server or --properties, the commands use Kafka's API and work with any cluster. Otherwise they use the data
    directory of `strandline dev`, or --file.
    """


def _uses_api(target: Target, file: Path | None) -> bool:
    """Return whether to use Kafka's API. A data directory takes precedence over the environment. Raises UsageError."""
    source = click.get_current_context().get_parameter_source
    typed = any(source(name) is click.core.ParameterSource.COMMANDLINE for name in ("server", "properties"))
    if typed and file is not None:
        raise click.UsageError("--file cannot be combined with --server or --properties")
    if typed or file is not None or not target.server:
        return typed
    if DataDir(target.data_dir).store_file.exists():
        warn(f"using the cluster of {target.data_dir}; for the other one, add --server {target.server}")
        return False
    return True


@users.command()
@click.argument("name")
@_file
@click.option(
    "--password-stdin",
    is_flag=True,
    help="Read the password from the first line of standard input. This is the default without a terminal.",
)
@click.option(
    "--mechanism",
    "mechanisms",
    multiple=True,
    type=_Mechanism([mechanism.value for mechanism in ScramMechanism]),
    help="Only for these mechanisms (default: all). PLAIN works with any of them.",
)
@click.option(
    "--iterations",
    type=click.IntRange(MIN_ITERATIONS, MAX_ITERATIONS),
    default=DEFAULT_ITERATIONS,
    show_default=True,
    help="SCRAM iterations. Higher values slow down both password guessing and authentication.",
)
@cluster_options
@needs(cluster="Alter")
def add(
    name: str,
    file: Path | None,
    password_stdin: bool,
    mechanisms: Sequence[str],
    iterations: int,
    target: Target,
) -> None:
    """Add a user, or change a user's password."""
    uses_api = _uses_api(target, file)
    document = _read(file) if file is not None else {"users": {}}
    try:
        check_new_name(name)
        password = check_password(_read_password(password_stdin))
    except ValueError as error:
        raise click.ClickException(str(error)) from None
    wanted = [ScramMechanism(mechanism) for mechanism in mechanisms or ScramMechanism]
    if uses_api:
        _add_remote(target, name, password, wanted, iterations)
        return
    rng = system_random()
    credentials = {
        str(mechanism): derive(mechanism, password, rng.randbytes(SALT_BYTES), iterations).to_mapping()
        for mechanism in wanted
    }
    if file is None:
        existed = asyncio.run(_change_cluster(target.data_dir, name, credentials))
        click.echo(f"{'changed' if existed else 'added'} {name} ({', '.join(wanted)})")
        return
    existed = name in document["users"]
    document["users"][name] = credentials
    if secret_of(document) is None:
        document["salt_secret"] = base64.b64encode(rng.randbytes(SECRET_BYTES)).decode()
    _write(file, document)
    click.echo(f"{'changed' if existed else 'added'} {name} ({', '.join(wanted)}) in {file}")


def _add_remote(
    target: Target, name: str, password: str, wanted: Sequence[ScramMechanism], iterations: int
) -> None:
    with protocol_admin.connect(target) as admin:
        before = remote.list_users(admin).get(name, [])
        for mechanism in wanted:
            remote.set_password(admin, name, password, mechanism.value, iterations)
        # Otherwise the previous password would stay valid with another mechanism.
        remote.delete_credentials(admin, name, [stored for stored in before if stored not in wanted])
    if before:
        warn(f"the previous password of {name} stops working")
    click.echo(f"{'changed' if before else 'added'} {name} ({', '.join(wanted)})")


@users.command()
@click.argument("name")
@_file
@cluster_options
@needs(cluster="Alter")
def remove(name: str, file: Path | None, target: Target) -> None:
    """Remove a user. Strandline's brokers close the user's connections within seconds."""
    if _uses_api(target, file):
        with protocol_admin.connect(target) as admin:
            known = remote.list_users(admin)
            mechanisms = known.get(name)
            if not mechanisms:
                raise _no_user(name, known)
            remote.delete_credentials(admin, name, mechanisms)
        warn(_REMOVAL.format(name=name))
        click.echo(f"removed {name}")
        return
    if file is None:
        if not asyncio.run(_change_cluster(target.data_dir, name, None)):
            raise _no_user(name, asyncio.run(_read_cluster(target.data_dir)))
        click.echo(f"removed {name}")
        return
    document = _read(file)
    if document["users"].pop(name, None) is None:
        raise _no_user(name, document["users"], file)
    _write(file, document)
    warn(_REMOVAL.format(name=name))
    click.echo(f"removed {name} from {file}")


def _no_user(name: str, known: Iterable[str], file: Path | None = None) -> click.ClickException:
    from strandline_cluster.validation.schema import did_you_mean

    location, option = (f" in {file}", f" --file {shlex.quote(str(file))}") if file else ("", "")
    return click.ClickException(
        f"there is no user {name!r}{location}{did_you_mean(name, known)}; list them with: strandline users{option}"
    )


@users.command("list")
@_file
@output_option
@cluster_options
def list_(file: Path | None, output: str, target: Target) -> None:
    """List the users and their mechanisms."""
    known: dict[str, Any]
    if _uses_api(target, file):
        with protocol_admin.connect(target) as admin:
            known = remote.list_users(admin)
    else:
        known = _read(file)["users"] if file is not None else asyncio.run(_read_cluster(target.data_dir))
    found = {name: sorted(entry) for name, entry in sorted(known.items())}
    items = [{"name": name, "mechanisms": mechanisms} for name, mechanisms in found.items()]
    if not print_object(output, {"items": items}, (f"user/{name}" for name in found)):
        for name, mechanisms in found.items():
            click.echo(f"{printable(name)}\t{', '.join(mechanisms)}")


async def _read_cluster(data_dir: Path) -> dict[str, Any]:
    """Return the credentials of the cluster's users by name."""
    async with open_store(data_dir) as store:
        data = await read_credentials(store, await store.cluster_name(CLUSTER_NAME))
        return {entry.name: entry.credentials for entry in entries_of(data).values()}


async def _change_cluster(data_dir: Path, name: str, credentials: dict[str, Any] | None) -> bool:
    """Set a user's credentials, or remove the user if `credentials` is None. Returns whether the user existed.

    A User object can be deleted here, but its password cannot be changed, because the controller generates it.
    """
    from strandline_cli.store.apply_plan import manifest_warning

    async with open_store(data_dir) as store:
        cluster = await store.cluster_name(CLUSTER_NAME)
        declared = [User.from_object(obj) for obj in (await store.list(USER))[0]]
        for user in declared:
            if user.username == name and credentials is None:
                click.echo(
                    f"warning: deleting user/{user.name} also deletes its ACLs, including Deny rules",
                    err=True,
                )
                if warning := manifest_warning(user.name, user.meta.annotations):
                    warn(warning)
                await store.delete_if(USER, user.name, uid=user.uid)
                # A password from `users add` or a Kafka client must not outlive the User.
                await change_credentials(store, cluster, lambda _: {client_key(name): None})
                return True
            if user.username == name:
                raise click.ClickException(
                    f"user/{user.name} declares this user: its password is generated and cannot be set here"
                )
        key = client_key(name)
        existed = key in entries_of(await read_credentials(store, cluster))
        if existed and credentials is None:
            warn(_REMOVAL.format(name=name))
        entry = UserEntry(name, credentials) if credentials is not None else None
        try:
            await change_credentials(store, cluster, lambda _: {key: entry})
        except TooManyUsersError as error:
            raise click.ClickException(str(error)) from None
        return existed


def _read_password(password_stdin: bool) -> str:
    """Read the password. Raises ValueError if the input is not valid text."""
    if password_stdin or not sys.stdin.isatty():
        data = sys.stdin.buffer.readline()
        if b"\0" in data:  # In UTF-16 a newline has two bytes, so `readline` may stop inside it.
            data += sys.stdin.buffer.read(_MAX_INPUT_BYTES)
        return decode(data).split("\n")[0].rstrip("\r")
    password: str = click.prompt("Password", hide_input=True, confirmation_prompt=True)
    return password


def _read(file: Path) -> dict[str, Any]:
    """Read and validate a users file as a broker would. A missing file yields an empty document."""
    try:
        data = file.read_bytes()
    except FileNotFoundError:
        return {"users": {}}
    except OSError as error:
        raise click.ClickException(f"{file}: {error.strerror}") from None
    try:
        document = parse_document(decode(data), is_json=_is_json(file))
        users_of(document, bytes(SECRET_BYTES))
    except (TextError, UsersError) as error:
        raise click.ClickException("\n".join(f"{file}: {line}" for line in str(error).splitlines())) from None
    document.setdefault("users", {})
    return document


def _is_json(file: Path) -> bool:
    return file.suffix.lower() == ".json"


def _write(file: Path, document: dict[str, Any]) -> None:
    """Replace the file atomically. An existing file keeps its mode, and a new file is readable only by its owner."""
    import yaml

    ordered = {key: document[key] for key in ("salt_secret", "users") if key in document}
    if _is_json(file):
        text = json.dumps(ordered, indent=2, ensure_ascii=False) + "\n"
    else:
        text = yaml.safe_dump(ordered, sort_keys=False, allow_unicode=True, width=200)
    target = file.resolve()
    temporary = ""
    try:
        descriptor, temporary = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.")
        with os.fdopen(descriptor, "w", encoding="utf-8") as out:
            out.write(text)
            out.flush()
            with contextlib.suppress(FileNotFoundError):
                os.fchmod(out.fileno(), target.stat().st_mode & 0o777)
            sync_file(out.fileno())
        Path(temporary).replace(target)
    except OSError as error:
        if temporary:
            Path(temporary).unlink(missing_ok=True)
        raise click.ClickException(f"{file}: {error.strerror}") from None
