"""`strandline users`: adds, removes and lists the users that authenticate with SASL.

Users can be kept in three places. Each place has a class that implements `_UserStore`, so a command chooses the class
once and then works the same way with all of them:

    `_KafkaUsers`   any cluster, through Kafka's API      with --server or --properties
    `_FileUsers`    a users file that brokers read        with --file
    `_DevUsers`     the store of `strandline dev`         by default

Passwords are never stored. A user instead has one *credential*, a salted hash of the password, for each SCRAM mechanism.
Running brokers reload changed credentials automatically.

The password comes from a prompt or from standard input. There is no option for it, because other users of the machine
can see a process's arguments.
"""

import asyncio
import base64
import contextlib
import json
import os
import shlex
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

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
from strandline_cli.client.connection import Target
from strandline_cli.client.denials import needs
from strandline_cli.client.options import cluster_options
from strandline_cli.commands.words import Commands
from strandline_cli.output import output_option, print_object, printable, warn
from strandline_cli.store.layout import CLUSTER_NAME, DataDir, open_store
from strandline_cluster.access.user_credentials import (
    TooManyUsersError,
    UserEntry,
    change_credentials,
    client_key,
    entries_of,
    read_credentials,
)
from strandline_cluster.model import USER, User
from strandline_cluster.reports.wording import did_you_mean
from strandline_cluster.validation.yaml_text import TextError, decode
from strandline_tiered.stores.file_sync import sync_file

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from strandline_cluster.stores.sqlite_store import SqliteStore

_MAX_INPUT_BYTES = 1 << 16
"""The most bytes that `_read_password` reads after the first line."""
_REMOVAL_WARNING = (
    "{name} can no longer authenticate. Its ACLs and quotas stay, and apply to a new user of that name"
)

_file_option = click.option(
    "--file",
    "file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Users file (the brokers' sasl_users_file), in YAML or, if named *.json, JSON.  [default: the cluster's users]",
)


@dataclass(frozen=True, slots=True)
class _NewPassword:
    """A password, and how to derive credentials from it."""

    text: str = field(repr=False)
    mechanisms: Sequence[ScramMechanism]
    iterations: int

    def derive_credentials(self) -> dict[str, object]:
        """Return the credentials in their stored form, by mechanism. Each gets a new salt."""
        rng = system_random()
        credentials: dict[str, object] = {}
        for mechanism in self.mechanisms:
            salt = rng.randbytes(SALT_BYTES)
            credentials[str(mechanism)] = derive(mechanism, self.text, salt, self.iterations).to_mapping()
        return credentials


class _UserStore(Protocol):
    """A place that holds users. Its methods warn about the consequences of a change, and raise ClickException."""

    def mechanisms_by_user(self) -> Mapping[str, Iterable[str]]:
        """Return the mechanisms for which each user has a credential."""

    def set_password(self, name: str, password: _NewPassword) -> bool:
        """Replace all credentials of a user, and return whether the user existed."""

    def remove(self, name: str) -> None:
        """Remove a user, which must exist."""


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


def _choose_store(target: Target, file: Path | None) -> _UserStore:
    if _uses_api(target, file):
        return _KafkaUsers(target)
    return _DevUsers(target.data_dir) if file is None else _FileUsers(file)


def _uses_api(target: Target, file: Path | None) -> bool:
    """Return whether the command uses Kafka's API instead of a file or a data directory. Raises UsageError.

    An option on the command line always decides. A server that is set only in the environment is used if there is no
    data directory. If there is one, the data directory is used, and this function prints a warning that says so.
    """
    source = click.get_current_context().get_parameter_source
    names_server = any(
        source(name) is click.core.ParameterSource.COMMANDLINE for name in ("server", "properties")
    )
    if names_server and file is not None:
        raise click.UsageError("--file cannot be combined with --server or --properties")
    if names_server:
        return True
    if file is not None or not target.server:
        return False
    # The server comes from the environment, not from the command line.
    if DataDir(target.data_dir).store_file.exists():
        warn(f"using the cluster of {target.data_dir}; for the other one, add --server {target.server}")
        return False
    return True


@users.command()
@click.argument("name")
@_file_option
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
    store = _choose_store(target, file)
    try:
        check_new_name(name)
        password = check_password(_read_password(password_stdin))
    except ValueError as error:
        raise click.ClickException(str(error)) from None
    scram_mechanisms = [ScramMechanism(mechanism) for mechanism in mechanisms or ScramMechanism]
    existed = store.set_password(name, _NewPassword(password, scram_mechanisms, iterations))
    location = f" in {file}" if file else ""
    click.echo(f"{'changed' if existed else 'added'} {name} ({', '.join(scram_mechanisms)}){location}")


@users.command()
@click.argument("name")
@_file_option
@cluster_options
@needs(cluster="Alter")
def remove(name: str, file: Path | None, target: Target) -> None:
    """Remove a user. Strandline's brokers close the user's connections within seconds."""
    _choose_store(target, file).remove(name)
    click.echo(f"removed {name} from {file}" if file else f"removed {name}")


@users.command("list")
@_file_option
@output_option
@cluster_options
def list_(file: Path | None, output: str, target: Target) -> None:
    """List the users and their mechanisms."""
    _print_users(_choose_store(target, file).mechanisms_by_user(), output)


def _print_users(mechanisms_by_user: Mapping[str, Iterable[str]], output: str) -> None:
    names = sorted(mechanisms_by_user)
    items = [{"name": name, "mechanisms": sorted(mechanisms_by_user[name])} for name in names]
    if print_object(output, {"items": items}, (f"user/{name}" for name in names)):
        return
    for name in names:
        click.echo(f"{printable(name)}\t{', '.join(sorted(mechanisms_by_user[name]))}")


def _read_password(password_stdin: bool) -> str:
    """Read the password. Raises ValueError if the input is not valid text."""
    if password_stdin or not sys.stdin.isatty():
        data = sys.stdin.buffer.readline()
        # A zero byte suggests UTF-16. A newline has two bytes there, so `readline` may have stopped in the middle of a
        # character. Read the rest, so that the input can be decoded before it is split into lines.
        if b"\0" in data:
            data += sys.stdin.buffer.read(_MAX_INPUT_BYTES)
        return decode(data).split("\n")[0].rstrip("\r")
    password: str = click.prompt("Password", hide_input=True, confirmation_prompt=True)
    return password


def _no_user(name: str, known: Iterable[str], file: Path | None = None) -> click.ClickException:
    location = f" in {file}" if file else ""
    option = f" --file {shlex.quote(str(file))}" if file else ""
    return click.ClickException(
        f"there is no user {name!r}{location}{did_you_mean(name, known)}; list them with: strandline users{option}"
    )


class _KafkaUsers:
    """The users of any cluster, through Kafka's API."""

    def __init__(self, target: Target) -> None:
        self._target = target

    def mechanisms_by_user(self) -> Mapping[str, Iterable[str]]:
        with protocol_admin.connect(self._target) as admin:
            return remote.list_users(admin)

    def set_password(self, name: str, password: _NewPassword) -> bool:
        with protocol_admin.connect(self._target) as admin:
            old_mechanisms = remote.list_users(admin).get(name, [])
            for mechanism in password.mechanisms:
                remote.set_password(admin, name, password.text, mechanism.value, password.iterations)
            # The previous password must not stay valid with another mechanism.
            outdated = [mechanism for mechanism in old_mechanisms if mechanism not in password.mechanisms]
            remote.delete_credentials(admin, name, outdated)
        if old_mechanisms:
            warn(f"the previous password of {name} stops working")
        return bool(old_mechanisms)

    def remove(self, name: str) -> None:
        with protocol_admin.connect(self._target) as admin:
            mechanisms_by_user = remote.list_users(admin)
            if not mechanisms_by_user.get(name):
                raise _no_user(name, mechanisms_by_user)
            remote.delete_credentials(admin, name, mechanisms_by_user[name])
        warn(_REMOVAL_WARNING.format(name=name))


class _DevUsers:
    """The users in the cluster store of `strandline dev`.

    A user can exist there in two ways. An *entry* holds the credentials that `users add` or a Kafka client has set. A
    *User object* declares a user in a manifest, and the controller generates its password. This class can remove both,
    but cannot set the password of a User object.
    """

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir

    def mechanisms_by_user(self) -> Mapping[str, Iterable[str]]:
        return asyncio.run(self._mechanisms_by_user())

    def set_password(self, name: str, password: _NewPassword) -> bool:
        return asyncio.run(self._set_entry(UserEntry(name, password.derive_credentials())))

    def remove(self, name: str) -> None:
        asyncio.run(self._remove(name))

    async def _mechanisms_by_user(self) -> Mapping[str, Iterable[str]]:
        async with open_store(self._data_dir) as store:
            entries = await _read_entries(store)
        return {entry.name: entry.credentials.keys() for entry in entries.values()}

    async def _set_entry(self, entry: UserEntry) -> bool:
        async with open_store(self._data_dir) as store:
            user = await _find_user_object(store, entry.name)
            if user is not None:
                raise click.ClickException(
                    f"user/{user.name} declares this user: its password is generated and cannot be set here"
                )
            existed = client_key(entry.name) in await _read_entries(store)
            await _write_entry(store, entry.name, entry)
        return existed

    async def _remove(self, name: str) -> None:
        async with open_store(self._data_dir) as store:
            entries = await _read_entries(store)
            user = await _find_user_object(store, name)
            if user is not None:
                _warn_about_deleting(user)
                await store.delete_if(USER, user.name, uid=user.uid)
            elif client_key(name) in entries:
                warn(_REMOVAL_WARNING.format(name=name))
            # Always delete the entry. If a User object was deleted, a password that was set earlier for the same name
            # must not stay valid. And an entry that is damaged is missing from `entries`, but must be removable too.
            await _write_entry(store, name, None)
        if user is None and client_key(name) not in entries:
            raise _no_user(name, [entry.name for entry in entries.values()])


async def _find_user_object(store: SqliteStore, username: str) -> User | None:
    """Return the User object that declares this SASL user name, which can differ from the object's name."""
    objects, _ = await store.list(USER)
    for obj in objects:
        user = User.from_object(obj)
        if user.username == username:
            return user
    return None


async def _read_entries(store: SqliteStore) -> Mapping[str, UserEntry]:
    return entries_of(await read_credentials(store, await store.cluster_name(CLUSTER_NAME)))


async def _write_entry(store: SqliteStore, name: str, entry: UserEntry | None) -> None:
    """Store a user's credentials, or delete them if `entry` is None."""
    cluster_name = await store.cluster_name(CLUSTER_NAME)
    try:
        await change_credentials(store, cluster_name, lambda _: {client_key(name): entry})
    except TooManyUsersError as error:
        raise click.ClickException(str(error)) from None


def _warn_about_deleting(user: User) -> None:
    from strandline_cli.store.declarations import declared_groups_warning, manifest_warning

    warn(f"deleting user/{user.name} also deletes its ACLs, including Deny rules")
    if warning := declared_groups_warning(user.name, user.groups):
        warn(warning)
    if warning := manifest_warning(user.name, user.meta.annotations):
        warn(warning)


class _FileUsers:
    """The users in a YAML or JSON file.

    The constructor reads the file, so that the command reports an invalid file before it prompts for a password.
    """

    def __init__(self, file: Path) -> None:
        self._file = file
        self._document = _read_file(file)

    def mechanisms_by_user(self) -> Mapping[str, Iterable[str]]:
        if not self._file.exists():
            warn(f"{self._file} does not exist")
        return {name: list(credentials) for name, credentials in self._document["users"].items()}

    def set_password(self, name: str, password: _NewPassword) -> bool:
        existed = name in self._document["users"]
        self._document["users"][name] = password.derive_credentials()
        if secret_of(self._document) is None:
            self._document["salt_secret"] = base64.b64encode(system_random().randbytes(SECRET_BYTES)).decode()
        _write_file(self._file, self._document)
        return existed

    def remove(self, name: str) -> None:
        removed_credentials = self._document["users"].pop(name, None)
        if removed_credentials is None:
            raise _no_user(name, self._document["users"], self._file)
        _write_file(self._file, self._document)
        warn(_REMOVAL_WARNING.format(name=name))


def _read_file(file: Path) -> dict[str, Any]:
    """Read and validate a users file as a broker would. A missing file yields an empty document."""
    try:
        data = file.read_bytes()
    except FileNotFoundError:
        return {"users": {}}
    except OSError as error:
        raise click.ClickException(f"{file}: {error.strerror}") from None
    try:
        document = parse_document(decode(data), is_json=_is_json(file))
        users_of(document, bytes(SECRET_BYTES))  # Called only for its validation, so any secret will do.
    except (TextError, UsersError) as error:
        raise click.ClickException("\n".join(f"{file}: {line}" for line in str(error).splitlines())) from None
    document.setdefault("users", {})
    return document


def _is_json(file: Path) -> bool:
    return file.suffix.lower() == ".json"


def _write_file(file: Path, document: dict[str, Any]) -> None:
    """Replace the file atomically. An existing file keeps its mode, and a new file is readable only by its owner."""
    import yaml

    ordered = {key: document[key] for key in ("salt_secret", "users") if key in document}
    if _is_json(file):
        text = json.dumps(ordered, indent=2, ensure_ascii=False) + "\n"
    else:
        text = yaml.safe_dump(ordered, sort_keys=False, allow_unicode=True, width=200)
    # If `file` is a symbolic link, replace the file that it points to and keep the link.
    real_path = file.resolve()
    temporary = ""
    try:
        descriptor, temporary = tempfile.mkstemp(dir=real_path.parent, prefix=f".{real_path.name}.")
        with os.fdopen(descriptor, "w", encoding="utf-8") as out:
            out.write(text)
            out.flush()
            with contextlib.suppress(FileNotFoundError):
                os.fchmod(out.fileno(), real_path.stat().st_mode & 0o777)
            sync_file(out.fileno())
        Path(temporary).replace(real_path)
    except OSError as error:
        if temporary:
            Path(temporary).unlink(missing_ok=True)
        raise click.ClickException(f"{file}: {error.strerror}") from None
