"""Translates the settings of `--properties` and `--property` for librdkafka. They may have Java's names or librdkafka's.

Users should be able to pass the properties file of an existing Java client, although the commands use librdkafka. The
translation has two stages:

1. `load` merges the file with the command line, and rewrites Java's settings: JAAS credentials, keystores, TLS
   versions and assignors.
2. `create_client` passes the result to librdkafka. If librdkafka rejects an *optional* setting, it removes that setting
   and retries. A setting is optional if it comes only from the file and is not about security.

A properties file is often shared with other programs, so a setting that librdkafka rejects is skipped. A security
setting is skipped only if it cannot affect which brokers the client trusts or how it authenticates.
"""

import contextlib
import difflib
import re
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from strandline_client.errors import CommandError
from strandline_client.kafka.java_formats import parse_jaas, parse_properties
from strandline_client.text import warn

_MAX_FILE_BYTES: Final = 4 << 20
_TOKEN_REREAD_S: Final = 60
"""The lifetime that is reported for an OAuth token from a file, so that librdkafka requests the token again."""
_TOKEN_URL: Final = "sasl.oauthbearer.token.endpoint.url"  # noqa: S105 - the name of a setting
# Java's `String.trim`, which Kafka applies to every value.
_TRIMMED: Final = "".join(map(chr, range(0x21)))
_QUOTED: Final = re.compile(r"""(["']).*\1""", re.DOTALL)
SECURITY: Final = ("ssl.", "sasl.", "security.", "https.", "enable.ssl.", "enable.sasl.")
"""The prefixes of security settings, which are never optional."""
# Settings that are rejected on the command line, because other users of a machine can see the arguments of a process.
_SECRET: Final = re.compile(r"password|secret|jaas|token|\.pem$|ssl\.(keystore\.)?key$")
# Settings that are dropped from a properties file without a warning.
_SKIPPED: Final = re.compile(
    r"""
    # Java's choice of implementation, and its timing.
      ssl\.(provider | secure\.random\.implementation | (key|trust)manager\.algorithm | (key|trust)store\.type)
    | security\.providers | sasl\.login\.(refresh|retry|connect|read)\..* | sasl\.kerberos\.ticket\.renew\..*
    | sasl\.oauthbearer\.(header\.urlencode | (sub|scope)\.claim\.name)
    # Settings of brokers.
    | ssl\.(client\.auth | principal\.mapping\.rules) | security\.inter\.broker\.protocol
    | sasl\.(enabled\.mechanisms | mechanism\.(inter\.broker|controller)\.protocol | server\..*)
    | sasl\.oauthbearer\.(jwks\..* | expected\..* | clock\.skew\.seconds)
    # The commands do not use transactions, and the Python binding expects objects for the other names.
    | transactional\.id | logger | on_delivery | \w+_cb | default\.topic\.config
    """,
    re.VERBOSE,
)
# The settings of Java's console producer and consumer, and the options that replace them.
_TOOL_OPTIONS: Final = {
    "parse.key": "--key-separator",
    "key.separator": "--key-separator",
    "print.key": "--show key",
    "print.headers": "--show headers",
    "print.offset": "--show offset",
    "print.partition": "--show partition",
    "print.timestamp": "--show time",
}
# What librdkafka and rpk call the bootstrap servers.
_OTHER_NAMES: Final = {"metadata.broker.list": "bootstrap.servers", "brokers": "bootstrap.servers"}
_SIMILAR: Final = 0.85
"""The similarity, as difflib measures it, from which a name is taken for a misspelling."""
_ASSIGNORS: Final = {
    "RangeAssignor": "range",
    "RoundRobinAssignor": "roundrobin",
    "CooperativeStickyAssignor": "cooperative-sticky",
}


class AssignmentError(CommandError):
    """A `--property` is malformed or would reveal a secret."""


class Settings(NamedTuple):
    """Settings in librdkafka's names. Those in `optional` are skipped if librdkafka rejects them."""

    values: dict[str, str]
    optional: frozenset[str] = frozenset()


def load(path: Path | None, assignments: Iterable[str] = ()) -> Settings:
    """Return the settings of a properties file, overridden by `KEY=VALUE` assignments. Raises CommandError."""
    return combine(path, _parse_assignments(assignments))


def combine(path: Path | None, typed: Mapping[str, str]) -> Settings:
    """Return the settings of a properties file, overridden by `typed`, which may hold secrets. Raises CommandError."""
    try:
        stored = read_properties(path) if path is not None else {}
    except ValueError as error:
        raise CommandError(f"{path}: {error}") from None
    values = {name: value for name, value in stored.items() if name and not _SKIPPED.fullmatch(name)}
    values |= {name: value for name, value in typed.items() if not name.endswith("store.type")}
    reject_misspelling(values, "security.protocol")
    try:
        _translate(values)
    except ValueError as error:
        raise CommandError(f"{path or '--property'}: {error}") from None
    only_in_file = stored.keys() - typed.keys()
    optional = frozenset(name for name in only_in_file if not name.startswith(SECURITY))
    return Settings(values, optional)


def reject_misspelling(values: Mapping[str, str], wanted: str) -> None:
    """Raise CommandError if `wanted` is missing and another name evidently means it.

    Unknown names are otherwise skipped. The command would then use the wrong cluster, or connect without TLS.
    """
    if wanted in values:
        return
    for name in values:
        is_synonym = _OTHER_NAMES.get(name) == wanted
        is_similar = bool(difflib.get_close_matches(_in_kafka_spelling(name), [wanted], cutoff=_SIMILAR))
        if is_synonym or is_similar:
            raise CommandError(f"the client setting {name} is not supported; write {wanted}")


def _in_kafka_spelling(name: str) -> str:
    """Return a setting of kafka-python, Spring or an environment file in Kafka's spelling."""
    return re.sub(r"^(spring\.)?kafka\.", "", re.sub(r"[-_\s]", ".", name.lower()))


def _parse_assignments(assignments: Iterable[str]) -> dict[str, str]:
    """Parse the `KEY=VALUE` arguments of `--property`. Raises CommandError."""
    values: dict[str, str] = {}
    for assignment in assignments:
        name, equals, value = (part.strip() for part in assignment.partition("="))
        if not equals or not name:
            raise AssignmentError(f"--property {name}: expected KEY=VALUE")
        if _SECRET.search(name):
            raise AssignmentError(
                f"--property {name}: other users of this machine could read it; put it in a file and pass that "
                "with --properties FILE"
            )
        if name in _TOOL_OPTIONS:
            raise CommandError(f"--property: {name} is a setting of Java's tools; use {_TOOL_OPTIONS[name]}")
        values[name] = value
    return values


def _file_bytes(path: Path) -> bytes:
    """Return the content of a file. Raises ValueError."""
    try:
        with path.open("rb") as file:
            data = file.read(_MAX_FILE_BYTES + 1)
    except OSError as error:
        raise ValueError(error.strerror) from None
    if len(data) > _MAX_FILE_BYTES:
        raise ValueError(f"is larger than {_MAX_FILE_BYTES >> 20} MiB")
    return data


def read_properties(path: Path) -> dict[str, str]:
    """Return the settings of a properties file as they are written. Raises ValueError."""
    from strandline_cluster.validation.yaml_text import TextError, decode

    data = _file_bytes(path)
    try:
        text = decode(data)
    except TextError:
        # Java's own encoding. Text in it is almost never valid UTF-8 by accident.
        text = data.removeprefix(b"\xef\xbb\xbf").decode("latin-1")
    if "\0" in text:
        raise ValueError("is not a text file")
    values = {name: value.strip(_TRIMMED) for name, value in parse_properties(text).items()}
    for name, value in values.items():
        if _QUOTED.fullmatch(value):
            warn(
                f"{path}: the quotes around {name} are part of its value, as in Java; remove them unless you mean that"
            )
    return values


def _translate(values: dict[str, str]) -> None:
    """Replace Java's settings with librdkafka's. Raises ValueError for an unsupported security setting."""
    _warn_about_foreign_spellings(values)
    _remove_unused_layers(values)
    _reject_config_providers(values)
    _translate_sasl(values)
    _translate_tls(values)
    translate_stores(values)
    _translate_assignors(values)


def _warn_about_foreign_spellings(values: Mapping[str, str]) -> None:
    """Warn about each security setting that is only present in a spelling such as `sasl_username`."""
    for name in values:
        if name.startswith(SECURITY):
            continue
        kafka_name = _in_kafka_spelling(name)
        if kafka_name.startswith(SECURITY) and kafka_name not in values:
            warn(
                f"the client setting {name} is ignored; Kafka's names are in lower case with dots, as in sasl.username"
            )


def _remove_unused_layers(values: dict[str, str]) -> None:
    """Remove `ssl.*` if `security.protocol` does not use TLS, and `sasl.*` if it does not use SASL.

    Java ignores those settings, so a file that works with a Java client may contain them.
    """
    protocol = values.get("security.protocol", "PLAINTEXT").upper()
    for name in list(values):
        layer = name.partition(".")[0].upper()
        if layer in ("SSL", "SASL") and layer not in protocol:
            del values[name]


def _reject_config_providers(values: Mapping[str, str]) -> None:
    """Raise ValueError for a security setting with a placeholder such as `${file:/secrets:password}`."""
    if "config.providers" not in values:
        return
    for name, value in values.items():
        if name.startswith(SECURITY) and re.search(r"\$\{\w+:.*}", value):
            raise ValueError(f"{name} refers to a config provider, which needs Java; write the value itself")


def _translate_assignors(values: dict[str, str]) -> None:
    """Replace Java's class names in `partition.assignment.strategy` with librdkafka's names.

    Classes that librdkafka lacks are dropped. If it lacks all of them, the names stay, so that librdkafka rejects the
    setting.
    """
    strategy = values.get("partition.assignment.strategy", "")
    if "Assignor" not in strategy:
        return
    java_classes = re.findall(r"\w+Assignor", strategy)
    known = [_ASSIGNORS[name] for name in java_classes if name in _ASSIGNORS]
    eager = [name for name in known if name != "cooperative-sticky"]
    if eager:
        # librdkafka cannot mix cooperative and eager assignors, and Java uses the eager protocol for such a mix.
        chosen = eager
    elif known:
        chosen = known
    else:
        chosen = java_classes
    values["partition.assignment.strategy"] = ",".join(chosen)


def _translate_sasl(values: dict[str, str]) -> None:
    """Replace Java's `sasl.jaas.config` with librdkafka's settings for a password or for OAuth. Raises ValueError."""
    try:
        module, options = parse_jaas(values.pop("sasl.jaas.config", ""))
    except ValueError as error:
        raise ValueError(f"sasl.jaas.config {error}") from None
    handler = values.pop("sasl.login.callback.handler.class", "")
    if handler and not re.fullmatch(r"org\.apache\.kafka\..*\.OAuthBearerLoginCallbackHandler", handler):
        raise ValueError(
            f"sasl.login.callback.handler.class: {handler} needs Java; use SCRAM, PLAIN or OAuth"
        )
    if options.get("tokenauth", "").lower() == "true":
        raise ValueError("sasl.jaas.config: delegation tokens are not supported; use a user's password")
    if module.endswith("OAuthBearerLoginModule"):
        _translate_oauth(values, options)
    elif options.keys() >= {"username", "password"} or not module:
        for name in options.keys() & {"username", "password"}:
            values.setdefault(f"sasl.{name}", options[name])
    elif "sasl.password" not in values:
        raise ValueError(
            "sasl.jaas.config: only login modules with username and password, or for OAuth, are supported"
        )


def _translate_oauth(values: dict[str, str], options: Mapping[str, str]) -> None:
    """Set librdkafka's OAuth settings from Java's settings and the JAAS `options`. Raises ValueError.

    A token URL that begins with `file:` names a file with a ready token, which `_use_token_file` handles. Any other URL
    is an endpoint from which librdkafka requests tokens itself.
    """
    if _TOKEN_URL not in values:
        raise ValueError(f"sasl.jaas.config: OAuth needs {_TOKEN_URL}")
    if not values[_TOKEN_URL].startswith("file:"):
        values.setdefault("sasl.oauthbearer.method", "oidc")
    for option, name in (("clientId", "client.id"), ("clientSecret", "client.secret"), ("scope", "scope")):
        # Newer Java clients have settings for the credentials, which take precedence over the JAAS options.
        java_setting = values.pop(f"sasl.oauthbearer.client.credentials.{name}", None)
        credential = java_setting or options.get(option)
        if credential:
            values.setdefault(f"sasl.oauthbearer.{name}", credential)
    extensions = [
        f"{name.removeprefix('extension_')}={value}"
        for name, value in options.items()
        if name.startswith("extension_")
    ]
    if extensions:
        values.setdefault("sasl.oauthbearer.extensions", ",".join(extensions))


def _translate_tls(values: dict[str, str]) -> None:
    identification = "ssl.endpoint.identification.algorithm"
    if identification in values:
        values[identification] = values[identification].lower() or "none"
    if values.get("ssl.cipher.suites", "").startswith(("TLS_", "SSL_")):
        raise ValueError(
            "ssl.cipher.suites: Java's names are not supported; use OpenSSL's, or remove the setting"
        )
    values.pop("ssl.protocol", None)  # In Java, this only selects the newest version to offer.
    versions = set(re.findall(r"[^\s,]+", values.pop("ssl.enabled.protocols", "")))
    if versions and "TLSv1.2" not in versions:
        if "TLSv1.3" not in versions:
            raise ValueError("ssl.enabled.protocols: only TLSv1.2 and TLSv1.3 are supported")
        # librdkafka has no setting for the TLS version. The cipher list applies only up to TLS 1.2, and PSK ciphers need a
        # pre-shared key that is never set, so only TLS 1.3 can succeed.
        values["ssl.cipher.suites"] = "PSK"


def translate_stores(values: dict[str, str]) -> None:
    """Replace the settings of Java's trust store and key store by their content as PEM text. Raises ValueError."""
    if not any(name.startswith(("ssl.truststore.", "ssl.keystore.")) for name in values):
        return
    from strandline_client.kafka import keystores

    password = values.pop("ssl.truststore.password", None)
    trusted = _pop_and_read_store(
        values, "truststore", ["certificates"], lambda data: keystores.read_truststore(data, password)
    )
    if trusted is not None and "ssl.ca.location" not in values:
        values.setdefault("ssl.ca.pem", trusted)
    keystore_password = values.pop("ssl.keystore.password", None)
    key_password = values.get("ssl.key.password")
    chain_and_key = _pop_and_read_store(
        values,
        "keystore",
        ["key", "certificate.chain"],
        lambda data: keystores.read_keystore(data, keystore_password, key_password),
    )
    if chain_and_key is not None:
        values["ssl.certificate.pem"], values["ssl.key.pem"] = chain_and_key
        values.pop("ssl.key.password", None)


def _pop_and_read_store[T](
    values: dict[str, str], kind: str, inline: list[str], read: Callable[[bytes], T]
) -> T | None:
    """Remove a store's settings from `values`, and return what `read` finds in the store. Raises ValueError.

    `kind` is `truststore` or `keystore`. Java takes a store either from the file in `ssl.<kind>.location`, or from PEM
    text in the settings whose suffixes `inline` lists. The text takes precedence. The result is None if neither is set.
    """
    location = values.pop(f"ssl.{kind}.location", "")
    text = "".join(values.pop(f"ssl.{kind}.{name}", "") for name in inline)
    if not (location or text):
        return None
    try:
        return read(text.encode() or _file_bytes(Path(location)))
    except ValueError as error:
        source = f"ssl.{kind}.{inline[0]}" if text else f"ssl.{kind}.location {location}"
        raise ValueError(f"{source}: {error}") from None


def create_client[T](
    kind: Callable[[dict[str, Any]], T], config: Mapping[str, Any], optional: frozenset[str]
) -> T:
    """Create a librdkafka client, without the `optional` settings that it rejects. Raises CommandError."""
    from confluent_kafka import KafkaException

    own_config = dict(config)
    _use_token_file(own_config)
    with _with_trust_anchors(own_config) as remaining:
        while True:
            try:
                return kind(dict(remaining))
            except KafkaException as error:
                reason = error.args[0].str().strip()
            if reason.startswith("No such configuration property"):
                _remove_unknown_setting(remaining, optional, reason)
            else:
                _remove_invalid_setting(remaining, optional, reason)


def _remove_unknown_setting(config: dict[str, Any], optional: frozenset[str], reason: str) -> None:
    """Silently remove the optional setting that librdkafka does not know. Raises CommandError for any other setting."""
    names = [name for name in config if f'"{name}"' in reason]
    for name in names:
        if name in optional:
            del config[name]
            return
    if names and names[0].startswith(SECURITY):
        reason = f"the security setting {names[0]} is not supported, so it cannot be applied"
    raise CommandError(f"{reason}; see --property and --properties")


def _remove_invalid_setting(config: dict[str, Any], optional: frozenset[str], reason: str) -> None:
    """Remove the first optional setting that librdkafka's error quotes, and warn. Raises CommandError if there is none."""
    for name in re.findall(r'["`]([^"`]+)["`]', reason):
        if name in optional and name in config:
            del config[name]
            warn(f"{name} of --properties is ignored: {reason}")
            return
    raise CommandError(f"{reason}; see --property and --properties")


def _use_token_file(config: dict[str, Any]) -> None:
    """If the OAuth token URL names a file, replace it in `config` with a callback that reads the file.

    Java reads a token from a `file:` URL itself, whereas librdkafka needs the callback. Raises CommandError.
    """
    if config.get(_TOKEN_URL, "").startswith("file:") and "sasl.oauthbearer.method" not in config:
        token_file = Path(unquote(urlsplit(config.pop(_TOKEN_URL)).path))
        extensions = dict(re.findall(r"([^,=]+)=([^,]*)", config.pop("sasl.oauthbearer.extensions", "")))
        _read_token(token_file)  # reports a missing file now, instead of as a timeout
        # The callback returns the token, its expiry time, a principal name (left empty) and the SASL extensions.
        config["oauth_cb"] = lambda _: (
            _read_token(token_file),
            time.time() + _TOKEN_REREAD_S,
            "",
            extensions,
        )


@contextlib.contextmanager
def _with_trust_anchors(config: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield `config` with its CA certificates moved to a temporary file that marks each of them as trusted.

    The mark lets a user trust an intermediate CA, as in Java; see `keystores.as_trust_anchors`. The caller must create
    the client inside the `with` block, while the file exists. Raises CommandError.
    """
    authorities, location = config.get("ssl.ca.pem", ""), Path(config.get("ssl.ca.location", ""))
    if not authorities and not location.is_file():
        yield config
        return
    from strandline_client.kafka.keystores import as_trust_anchors

    try:
        anchors = as_trust_anchors(authorities or _file_bytes(location).decode("latin-1"))
    except ValueError as error:
        raise CommandError(f"cannot read the CA certificates of ssl.ca.*: {error}") from None
    config.pop("ssl.ca.pem", None)
    # librdkafka reads trust settings only from a file, and only while it creates the client.
    with tempfile.NamedTemporaryFile(prefix="strandline-ca-") as file:
        file.write(anchors.encode())
        file.flush()
        yield config | {"ssl.ca.location": file.name}


def _read_token(path: Path) -> str:
    try:
        return _file_bytes(path).decode().strip()
    except ValueError as error:
        raise CommandError(f"{_TOKEN_URL}: {path}: {error}") from None


def user_of(settings: Mapping[str, str]) -> str:
    """Describe the principal that these librdkafka settings authenticate as."""
    if settings.get("security.protocol", "").upper().startswith("SASL"):
        name = settings.get("sasl.username")
        return f"User:{name}" if name else "the user of your token"
    pem, location = settings.get("ssl.certificate.pem", ""), settings.get("ssl.certificate.location")
    if not pem and not location:
        return "User:ANONYMOUS"
    from cryptography import x509

    try:
        certificate = x509.load_pem_x509_certificate(pem.encode() or Path(str(location)).read_bytes())
    except OSError, ValueError:
        return "the user of your certificate"
    return f"the user of the certificate {certificate.subject.rfc4514_string()}"


def allows_idempotence(settings: Mapping[str, str]) -> bool:
    """Return whether a producer can be idempotent by default.

    Idempotence requires acks=all and retries. If the user has chosen otherwise, it is turned off, as in the Java
    client.
    """
    acks = settings.get("acks", settings.get("request.required.acks", "all"))
    return acks.lower() in ("all", "-1") and settings.get("retries") != "0"
