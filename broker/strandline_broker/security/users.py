"""The users of a broker and their credentials, parsed from a users file.

    salt_secret: <base64, made by `strandline users add`>
    users:
      alice:
        SCRAM-SHA-256: {salt: <base64>, iterations: 4096, stored_key: <base64>, server_key: <base64>}
        SCRAM-SHA-512: {salt: ..., iterations: ..., stored_key: ..., server_key: ...}
      bob:
        password: for development only

*Credentials.* The stored keys are not sufficient to authenticate. PLAIN is verified against the same keys as SCRAM, so no
clear-text password has to be stored. A clear-text `password` yields credentials for every mechanism. No `repr` or error
message includes a secret.

*Unknown names.* To hide which users exist, an unknown name gets a deterministic fake credential, so every exchange runs the
same steps. Fake credentials are derived from `salt_secret`. Without it they are derived from a per-process secret, and an
observer can recognize unknown names by salts that change after a restart.

*SASLprep.* Stored names must already be in SASLprep form. Kafka's clients send them as typed and other clients prepare
them, and both must match the same user. Unassigned code points are rejected, as RFC 4013 requires for stored strings.
Passwords are not prepared. As in Kafka, the keys are derived from the UTF-8 bytes of the password as it was typed.

*Reserved names.* All authentication methods share the `User:` namespace. A name with `=` could be mistaken for a
certificate subject, `system:...` for a Kubernetes account, `ANONYMOUS` for an unauthenticated client and `*` for the
wildcard. Names that start with `__` belong to the brokers. New users cannot have these names, and such entries in a users
file are skipped. The only stored user with such a name is `__admin`, the super user that the operator generates.

*Brokers* authenticate to each other with SCRAM-SHA-256 as a single user, whose password is their shared token. They use
SCRAM's minimum iteration count, because iterations only protect guessable passwords and the token has 256 random bits.

Everything here is pure.

Source: RFC 5802 section 3, RFC 7677, RFC 4013 (SASLprep), RFC 3454 (stringprep); Kafka's `ScramFormatter`,
`ScramMechanism`.
"""

import base64
import binascii
import hashlib
import hmac
import re
import stringprep
import unicodedata
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final, NamedTuple

from strandline_cluster.model.cluster import ADMIN_USERNAME
from strandline_cluster.validation.yaml_text import TextError, load_documents, load_json

MIN_ITERATIONS: Final = 4096
"""The minimum that RFC 7677 and Kafka require."""
MAX_ITERATIONS: Final = 1_000_000
"""Limits a PLAIN authentication to about half a second of CPU time. Kafka's limit is 16,384."""
DEFAULT_ITERATIONS: Final = 4096
"""The default of kafka-configs.sh."""
MIN_SALT_BYTES: Final = 1
"""Kafka's clients choose their own salts, and Kafka accepts any length."""
MAX_SALT_BYTES: Final = 64
SALT_BYTES: Final = 16
"""Length of generated salts."""

# The characters that SASLprep prohibits (RFC 4013, section 2.3), and the unassigned code points (table A.1).
_PROHIBITED: Final = (
    stringprep.in_table_c12,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
    stringprep.in_table_a1,
)

_RESERVED: Final = re.compile(r".*=.*|system:.*|__.*|ANONYMOUS|\*", re.DOTALL)
# NUL separates the fields of PLAIN, and a line break ends a quoted value in a JAAS configuration.
_UNSENDABLE: Final = re.compile(r"[\0\r\n]")
# Decoders put surrogates or the replacement character in place of invalid bytes.
_UNDECODED: Final = re.compile(r"[\ud800-\udfff\ufffd]")
MECHANISM_NUMBERS: Final = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
"""The wire values of the mechanisms in the SCRAM credential APIs (KIP-554)."""

MAX_FILE_BYTES: Final = 16 * 1024 * 1024
MAX_NAME_BYTES: Final = 255
MAX_PASSWORD_BYTES: Final = 1024
# The shortest `salt_secret` that is accepted, and the length of a generated one.
MIN_SECRET_BYTES: Final = 16
SECRET_BYTES: Final = 32
_PASSWORD: Final = "password"  # noqa: S105 - the name of a key
_SECRET: Final = "salt_secret"  # noqa: S105 - the name of a key
# The name with which brokers authenticate to each other.
BROKER_USER: Final = "__broker"


class ScramMechanism(StrEnum):
    """The SCRAM mechanisms that Kafka supports."""

    SHA_256 = "SCRAM-SHA-256"
    SHA_512 = "SCRAM-SHA-512"

    @property
    def hash_name(self) -> str:
        """Return the hash function's name for `hashlib`."""
        return "sha256" if self is ScramMechanism.SHA_256 else "sha512"

    @property
    def key_bytes(self) -> int:
        """Return the length of its keys."""
        return 32 if self is ScramMechanism.SHA_256 else 64

    def hmac(self, key: bytes, message: bytes) -> bytes:
        """Return the HMAC of `message`."""
        return hmac.digest(key, message, self.hash_name)

    def hash(self, data: bytes) -> bytes:
        """Return the hash of `data`."""
        return hashlib.new(self.hash_name, data).digest()


@dataclass(frozen=True, slots=True)
class ScramCredential:
    """The stored credential of one user for one mechanism (RFC 5802, section 3).

    Both keys are derived from the password with `salt` and `iterations`. The broker checks the client's proof against
    `stored_key`, and signs its own final message with `server_key` to show that it has the credential.
    """

    mechanism: ScramMechanism
    salt: bytes = field(repr=False)
    iterations: int
    stored_key: bytes = field(repr=False)
    server_key: bytes = field(repr=False)

    def verifies(self, password: str) -> bool:
        """Return whether the password matches. Takes milliseconds of CPU time, so run it in a thread."""
        derived = derive(self.mechanism, password, self.salt, self.iterations)
        return hmac.compare_digest(derived.stored_key, self.stored_key)

    def to_mapping(self) -> dict[str, object]:
        """Return the form used in users files, with binary values in base64."""
        return {
            "salt": base64.b64encode(self.salt).decode(),
            "iterations": self.iterations,
            "stored_key": base64.b64encode(self.stored_key).decode(),
            "server_key": base64.b64encode(self.server_key).decode(),
        }

    @classmethod
    def from_mapping(cls, mechanism: ScramMechanism, raw: object) -> ScramCredential:
        """Parse the form that `to_mapping` returns. Raises ValueError with a message that quotes no value."""
        if not isinstance(raw, Mapping) or set(raw) != {"salt", "iterations", "stored_key", "server_key"}:
            raise ValueError(f"{mechanism}: needs salt, iterations, stored_key and server_key, nothing else")
        iterations = raw["iterations"]
        if isinstance(iterations, str) and re.fullmatch("[0-9]{1,9}", iterations):
            iterations = int(iterations)
        if type(iterations) is not int or not MIN_ITERATIONS <= iterations <= MAX_ITERATIONS:
            raise ValueError(
                f"{mechanism}: iterations must be a number from {MIN_ITERATIONS} to {MAX_ITERATIONS}"
            )
        salt = _from_base64(mechanism, "salt", raw["salt"])
        if not MIN_SALT_BYTES <= len(salt) <= MAX_SALT_BYTES:
            raise ValueError(f"{mechanism}: salt must have {MIN_SALT_BYTES} to {MAX_SALT_BYTES} bytes")
        stored_key = _parse_key(mechanism, "stored_key", raw["stored_key"])
        server_key = _parse_key(mechanism, "server_key", raw["server_key"])
        return cls(mechanism, salt, iterations, stored_key, server_key)


def derive(mechanism: ScramMechanism, password: str, salt: bytes, iterations: int) -> ScramCredential:
    """Derive the credential of a password (RFC 5802, section 3, without SASLprep).

    Each iteration takes 0.4 (SHA-256) to 0.8 (SHA-512) microseconds of CPU time, with the GIL released.
    """
    salted = hashlib.pbkdf2_hmac(mechanism.hash_name, password.encode(), salt, iterations)
    return from_salted_password(mechanism, salted, salt, iterations)


def from_salted_password(
    mechanism: ScramMechanism, salted: bytes, salt: bytes, iterations: int
) -> ScramCredential:
    """Derive a credential from a salted password, which is the form that Kafka's admin clients send."""
    client_key = mechanism.hmac(salted, b"Client Key")
    stored_key = mechanism.hash(client_key)
    server_key = mechanism.hmac(salted, b"Server Key")
    return ScramCredential(mechanism, salt, iterations, stored_key, server_key)


def _parse_key(mechanism: ScramMechanism, name: str, text: object) -> bytes:
    key = _from_base64(mechanism, name, text)
    if len(key) != mechanism.key_bytes:
        raise ValueError(f"{mechanism}: {name} must have {mechanism.key_bytes} bytes")
    return key


def _from_base64(mechanism: ScramMechanism, name: str, text: object) -> bytes:
    if isinstance(text, str):
        try:
            return base64.b64decode(text, validate=True)
        except binascii.Error, ValueError:
            pass  # reported below, without the value
    raise ValueError(f"{mechanism}: {name} is not base64")


class NotPreparableError(ValueError):
    """The text has characters that SASLprep prohibits. The message never quotes the text."""


def saslprep(text: str) -> str:
    """Return `text` in SASLprep form. Raises NotPreparableError if it is invalid or the result is empty."""
    if text.isascii() and text.isprintable():
        prepared = text
    else:
        prepared = unicodedata.normalize("NFKC", _map_characters(text))
        if any(prohibited(char) for char in prepared for prohibited in _PROHIBITED):
            raise NotPreparableError("a character that is not allowed (RFC 4013)")
        _check_directions(prepared)
    if not prepared:
        raise NotPreparableError("no characters left after SASLprep (RFC 4013)")
    return prepared


def _map_characters(text: str) -> str:
    """Remove invisible characters (table B.1 of RFC 3454), and replace non-ASCII spaces (table C.1.2) with a space."""
    visible = [char for char in text if not stringprep.in_table_b1(char)]
    return "".join(" " if stringprep.in_table_c12(char) else char for char in visible)


def _check_directions(text: str) -> None:
    """Reject text that violates the rules for bidirectional characters (RFC 3454, section 6)."""
    is_right_to_left = stringprep.in_table_d1
    is_left_to_right = stringprep.in_table_d2
    if not any(map(is_right_to_left, text)):
        return
    if any(map(is_left_to_right, text)):
        raise NotPreparableError("left-to-right characters within right-to-left text (RFC 3454)")
    if not (is_right_to_left(text[0]) and is_right_to_left(text[-1])):
        raise NotPreparableError(
            "right-to-left text that starts or ends with another kind of character (RFC 3454)"
        )


class UsersError(ValueError):
    """The users file is invalid. The message has one line per problem and quotes no secret."""


class FoundUser(NamedTuple):
    """The credential to authenticate a name against."""

    name: str
    """The prepared name."""
    credential: ScramCredential
    known: bool
    """Whether the user exists. If not, the credential is fake and authentication must fail."""
    former: ScramCredential | None = None
    """A recently rotated credential that is still accepted. It has the same salt and iteration count."""

    def failure_reason(self) -> str:
        """Return the failure reason for the log. Unknown names are omitted, because they may be mistyped passwords."""
        return f"wrong password for user {self.name!r}" if self.known else "no such user"


class Users:
    """An immutable set of users and their credentials."""

    __slots__ = ("_common", "_credentials", "_secret", "clear_passwords")

    def __init__(
        self,
        credentials: Mapping[str, Mapping[ScramMechanism, ScramCredential]],
        secret: bytes,
        clear_passwords: int = 0,
    ) -> None:
        self._credentials = credentials
        # The secret from which the fake credentials of unknown names are derived.
        self._secret = secret
        self.clear_passwords = clear_passwords
        """Number of users that have a clear-text password in the file."""
        self._common = {mechanism: _most_common(credentials, mechanism) for mechanism in ScramMechanism}

    def __len__(self) -> int:
        return len(self._credentials)

    def __repr__(self) -> str:
        return f"<Users: {len(self)}>"

    def __contains__(self, name: object) -> bool:
        return name in self._credentials

    def missing_in(self, newer: Users) -> frozenset[str]:
        """Return the names of the users that `newer` no longer has."""
        return frozenset(self._credentials.keys() - newer._credentials.keys())

    def without_reserved(self) -> tuple[Users, list[str]]:
        """Return the users without reserved names, and the reserved names that were removed."""
        reserved = [name for name in self._credentials if is_reserved(name)]
        if not reserved:
            return self, []
        remaining = {
            name: by_mechanism for name, by_mechanism in self._credentials.items() if name not in reserved
        }
        return Users(remaining, self._secret, self.clear_passwords), reserved

    def merged_with(self, others: Users) -> Users:
        """Return the union with `others`, whose entries take precedence."""
        return Users({**self._credentials, **others._credentials}, self._secret, self.clear_passwords)

    def find(self, name: str, mechanism: ScramMechanism) -> FoundUser:
        """Return the credential against which a client that claims `name` must authenticate.

        If the user does not exist or has no credential for the mechanism, the result holds a fake credential and its
        `known` is False. The caller runs the exchange as usual and fails it at the end, so a client cannot tell which
        users exist.
        """
        prepared = _prepare(name)
        # Derive the fake credential for known users too, so that both cases run the same steps.
        fake = self._fake_credential(mechanism, name)
        credential = self._credentials.get(prepared, {}).get(mechanism)
        if credential is None:
            return FoundUser(prepared, fake, known=False)
        return FoundUser(prepared, credential, known=True)

    def find_for_plain(self, name: str) -> FoundUser:
        """Return the credential to verify PLAIN against, preferring the mechanism that most users have."""
        preferred, alternative = ScramMechanism.SHA_256, ScramMechanism.SHA_512
        if self._common[preferred].user_count < self._common[alternative].user_count:
            preferred, alternative = alternative, preferred
        user = self.find(name, preferred)
        if not user.known and alternative in self._credentials.get(user.name, {}):
            return self.find(name, alternative)
        return user

    def _fake_credential(self, mechanism: ScramMechanism, name: str) -> ScramCredential:
        """Return a credential for an unknown name that looks like those of most real users.

        The same name always gets the same salt, as a real user would.
        """
        common = self._common[mechanism]
        size = mechanism.key_bytes
        return ScramCredential(
            mechanism,
            fake_bytes(self._secret, mechanism, "salt", name)[: common.salt_bytes],
            common.iterations,
            fake_bytes(self._secret, mechanism, "stored key", name)[:size],
            fake_bytes(self._secret, mechanism, "server key", name)[:size],
        )


class _CommonParameters(NamedTuple):
    """The most common parameters of a mechanism's credentials. Fake credentials copy them."""

    iterations: int
    salt_bytes: int
    user_count: int
    """The number of users that have a credential for the mechanism, with any parameters."""


def _most_common(
    credentials: Mapping[str, Mapping[ScramMechanism, ScramCredential]], mechanism: ScramMechanism
) -> _CommonParameters:
    """Return the most common iteration count and salt length of a mechanism's credentials, or the defaults."""
    # The number of credentials for each pair of iteration count and salt length.
    counts: Counter[tuple[int, int]] = Counter()
    for by_mechanism in credentials.values():
        credential = by_mechanism.get(mechanism)
        if credential is not None:
            counts[credential.iterations, len(credential.salt)] += 1
    if not counts:
        return _CommonParameters(DEFAULT_ITERATIONS, SALT_BYTES, 0)
    # Break ties by value, so that the result does not depend on the order of the file.
    highest_count = max(counts.values())
    iterations, salt_bytes = min(pair for pair, count in counts.items() if count == highest_count)
    return _CommonParameters(iterations, salt_bytes, counts.total())


def fake_bytes(secret: bytes, mechanism: ScramMechanism, use: str, name: str) -> bytes:
    """Return 64 bytes that look random to anyone without `secret`, but are the same for the same arguments.

    `use` names the purpose, such as "salt", so that the parts of one fake credential differ from each other.
    """
    return hmac.digest(secret, f"{mechanism}\0{use}\0{name}".encode(errors="surrogatepass"), "sha512")


def _prepare(name: str) -> str:
    """Return the SASLprep form of a name that a client sent, or the unchanged name if it has no such form."""
    try:
        return saslprep(name)
    except NotPreparableError:
        return name  # cannot match any stored name


# --- the file -----------------------------------------------------------------------------------------------


def parse_document(text: str, *, is_json: bool = False) -> dict[str, Any]:
    """Parse a users file into a mapping, which lacks the key `users` if the file is empty or has no such value.

    Raises UsersError. The message never quotes the content, which could be a password.
    """
    try:
        documents = [load_json(text, quote=False)] if is_json else load_documents(text, quote=False)
    except TextError as error:
        raise UsersError(str(error)) from None
    documents = [document for document in documents if document is not None]
    if len(documents) > 1:
        raise UsersError("holds more than one document; put all users below one `users`")
    document = documents[0] if documents else {}
    if not isinstance(document, dict) or not document.keys() <= {"users", _SECRET}:
        raise UsersError(f"expected a mapping with `users` and `{_SECRET}`, nothing else")
    if document.get("users") is None:
        document.pop("users", None)
    elif not isinstance(document["users"], dict):
        raise UsersError("users: expected a mapping from names to credentials")
    return document


def users_of(document: Mapping[str, Any], fallback_secret: bytes) -> Users:
    """Return the users of a document. `fallback_secret` is used if the document has no `salt_secret`.

    Deriving keys takes milliseconds per clear-text password, so run this in a thread. Raises UsersError.
    """
    problems: list[str] = []
    secret = fallback_secret
    try:
        secret = secret_of(document) or fallback_secret
    except UsersError as error:
        problems.append(str(error))
    credentials = {}
    clear_passwords = 0
    for name, entry in document.get("users", {}).items():
        try:
            check_name(name)
            credentials[name] = _credentials_of(name, entry, secret)
            if _PASSWORD in entry:
                clear_passwords += 1
        except ValueError as error:
            problems.append(_describe_problem(name, error))
    if problems:
        raise UsersError("\n".join(problems))
    return Users(credentials, secret, clear_passwords)


def _describe_problem(name: object, error: ValueError) -> str:
    return f"user {str(name)[:MAX_NAME_BYTES]!r}: {error}"


def secret_of(document: Mapping[str, Any]) -> bytes | None:
    """Return the document's `salt_secret`, or None if it has none. Raises UsersError."""
    text = document.get(_SECRET)
    if text is None:
        return None
    try:
        secret = base64.b64decode(text, validate=True)
    except binascii.Error, ValueError, TypeError:
        secret = b""  # reported below, like a secret that is too short
    if len(secret) < MIN_SECRET_BYTES:
        raise UsersError(f"{_SECRET}: needs the base64 of at least {MIN_SECRET_BYTES} random bytes")
    return secret


def check_name(name: object) -> None:
    """Raise ValueError if `name` is not a valid user name."""
    if not isinstance(name, str):
        raise ValueError("a name must be text: put it in quotes")
    try:
        prepared = saslprep(name)
    except NotPreparableError as error:
        raise ValueError(f"the name has {error}") from None
    if prepared != name:
        raise ValueError(
            "the name is not in the form of SASLprep (RFC 4013): clients differ in how they send it"
        )
    if len(name.encode()) > MAX_NAME_BYTES:
        raise ValueError(f"the name is longer than {MAX_NAME_BYTES} bytes")


def is_reserved(name: str) -> bool:
    """Return whether a name could be mistaken for a principal of another kind."""
    return _RESERVED.fullmatch(name) is not None


def check_new_name(name: object) -> str:
    """Return the name of a new user. Raises ValueError if it is invalid or reserved."""
    check_name(name)
    assert isinstance(name, str)
    if is_reserved(name):
        raise ValueError(
            "the name is reserved: names with `=`, `system:...`, `__...`, `ANONYMOUS` and `*` stand for certificates, "
            "Kubernetes accounts, brokers, unauthenticated clients and the wildcard"
        )
    return name


def stored_users(entries: Iterable[tuple[str, Mapping[str, Any]]], secret: bytes) -> tuple[Users, list[str]]:
    """Return the valid users among (name, credentials) entries, and a message for each invalid entry.

    The credentials have the form used in users files. Fake credentials are derived from `secret`.
    """
    credentials = {}
    problems = []
    for name, entry in entries:
        try:
            if name != ADMIN_USERNAME:
                check_new_name(name)
            credentials[name] = _credentials_of(name, entry, secret)
        except ValueError as error:
            problems.append(_describe_problem(name, error))
    return Users(credentials, secret), problems


def check_password(password: object) -> str:
    """Return `password` if Kafka's clients can authenticate with it. Raises ValueError, which never quotes it."""
    if password is None:
        raise ValueError("the password is missing")
    if not isinstance(password, str):
        raise ValueError("a password must be text: put it in quotes")
    if not password:
        raise ValueError("the password is empty")
    if _UNSENDABLE.search(password):
        raise ValueError("the password has a line break or a NUL character, which clients cannot send")
    if _UNDECODED.search(password):
        raise ValueError("the password is not valid UTF-8")
    if len(password.encode()) > MAX_PASSWORD_BYTES:
        raise ValueError(f"the password is longer than {MAX_PASSWORD_BYTES} bytes")
    return password


def _credentials_of(name: str, entry: object, secret: bytes) -> dict[ScramMechanism, ScramCredential]:
    """Parse a user's entry, which has either a clear-text password or stored keys. Raises ValueError."""
    if not isinstance(entry, Mapping) or not entry:
        raise ValueError(f"needs {', '.join(ScramMechanism)} or {_PASSWORD}")
    if _PASSWORD in entry:
        if len(entry) > 1:
            raise ValueError(f"has a {_PASSWORD} and other credentials; remove one of them")
        return _derive_for_all_mechanisms(name, check_password(entry[_PASSWORD]), secret)
    credentials = {}
    for mechanism_name, raw in entry.items():
        if mechanism_name not in tuple(ScramMechanism):
            raise ValueError(
                f"{str(mechanism_name)[:64]!r} is none of {', '.join(ScramMechanism)}, {_PASSWORD}"
            )
        mechanism = ScramMechanism(mechanism_name)
        credentials[mechanism] = ScramCredential.from_mapping(mechanism, raw)
    return credentials


def _derive_for_all_mechanisms(
    name: str, password: str, secret: bytes
) -> dict[ScramMechanism, ScramCredential]:
    """Derive the credentials of a clear-text password. The salts are derived like those of unknown names."""
    credentials = {}
    for mechanism in ScramMechanism:
        salt = fake_bytes(secret, mechanism, "salt", name)[:SALT_BYTES]
        credentials[mechanism] = derive(mechanism, password, salt, DEFAULT_ITERATIONS)
    return credentials


BROKER_MECHANISM: Final = ScramMechanism.SHA_256


class BrokerUsers(Users):
    """The single user of the inter-broker listener. During a rotation it also accepts the previous token."""

    __slots__ = ("_former",)

    def __init__(self, tokens: Sequence[str], salt: bytes, fallback_secret: bytes) -> None:
        """`tokens` holds the current token and, during a rotation, the previous one. Each takes 2 ms of CPU time."""
        credentials = [derive(BROKER_MECHANISM, token, salt, MIN_ITERATIONS) for token in tokens]
        current, *former = credentials
        super().__init__({BROKER_USER: {BROKER_MECHANISM: current}}, fallback_secret)
        self._former = former[0] if former else None

    def find(self, name: str, mechanism: ScramMechanism) -> FoundUser:
        """See `Users.find`."""
        user = super().find(name, mechanism)
        if not user.known:
            return user
        return user._replace(former=self._former)
