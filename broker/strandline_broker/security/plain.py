"""SASL PLAIN, which sends the name and password in clear text and is therefore safe only over TLS.

    message = [authzid] NUL authcid NUL passwd

`authcid` is the user's name. `authzid`, the authorization id, is the user to act as; it must be empty or the same name.

The broker verifies passwords with the keys that SCRAM derives from them. It derives the keys again from the client's
password and compares them. That is too slow for the event loop, so `step` returns a `Check`, which the caller runs in a
thread. An unknown name runs the same derivation, so that timing does not reveal which users exist.

Source: RFC 4616; Kafka's `PlainSaslServer`, whose error messages are reused.
"""

from strandline_broker.security.exchange import Check, Failure, Outcome, Success
from strandline_broker.security.users import (
    MAX_NAME_BYTES,
    MAX_PASSWORD_BYTES,
    FoundUser,
    NotPreparableError,
    Users,
    saslprep,
)

_OTHER_IDENTITY = (
    "Authentication failed: Client requested an authorization id that is different from username"
)
_INVALID_CREDENTIALS = "Authentication failed: Invalid username or password"
# Two names, the password and two separators.
_MAX_TOKEN_BYTES = 2 * MAX_NAME_BYTES + MAX_PASSWORD_BYTES + 2


class PlainExchange:
    """The broker's side of one PLAIN authentication (`exchange.Exchange`), which takes a single client message."""

    __slots__ = ("_users",)

    def __init__(self, users: Users) -> None:
        self._users = users

    def step(self, token: bytes, /) -> Outcome:
        """Process the client's only message."""
        if len(token) > _MAX_TOKEN_BYTES:
            return Failure(
                f"a token of {len(token)} bytes", "Authentication failed: the SASL/PLAIN response is too long"
            )
        parts = token.split(b"\0")
        if len(parts) != 3:
            text = f"Invalid SASL/PLAIN response: expected 3 tokens, got {min(len(parts), 4)}"
            return Failure(text, text)
        try:
            authorization_id, name, password = (str(part, "utf-8") for part in parts)
        except UnicodeDecodeError:
            return Failure("a token that is not UTF-8", "Invalid SASL/PLAIN response: not UTF-8")
        if not name or not password:
            missing_field = "password" if name else "username"
            text = f"Authentication failed: {missing_field} not specified"
            return Failure(text, text)
        if authorization_id not in ("", name):
            return Failure("the authorization id differs from the user name", _OTHER_IDENTITY)
        return _password_check(self._users.find_for_plain(name), password)


def _password_check(user: FoundUser, password: str) -> Check:
    """Return the slow part of the authentication, which verifies the password, as a job for a thread."""

    def run() -> Success | Failure:
        # Verify the password before looking at `known`, so that an unknown name takes as long as a wrong password.
        is_correct = any(user.credential.verifies(form) for form in _forms_of(password))
        if is_correct and user.known:
            return Success(user.name)
        return Failure(user.failure_reason(), _INVALID_CREDENTIALS, user.name if user.known else None)

    return Check(run)


def _forms_of(password: str) -> list[str]:
    """Return the password as it was sent, which Kafka compares, and its SASLprep form (RFC 4616) if that differs."""
    try:
        prepared = saslprep(password)
    except NotPreparableError:
        return [password]
    return [password] if prepared == password else [password, prepared]
