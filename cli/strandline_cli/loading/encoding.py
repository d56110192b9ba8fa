"""Encodes the keys and values that a user gives to `produce`, with schemas that are already registered.

A registry stores the versions of a schema under a name, the *subject*. By convention, the topic `orders` has the
subjects `orders-key` and `orders-value`. The decorator `encoder_options` adds the command's options, fetches the chosen
subjects before the first record, and passes an `Encoder` to the command.

The input has one of two forms. Plain input goes through `Encoder.keys` and `Encoder.values`. With `--json`, each line is
a whole record as `consume --json` prints it, and its key and value go through `Encoder.field`.
"""

import codecs
import contextlib
import functools
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from strandline_cli.client.schema_options import key_type_option, registry_options
from strandline_cli.output import Command, printable, warn
from strandline_client import exact_json
from strandline_client.schemas import key_types
from strandline_client.schemas.model import PROTOBUF, Schema, SchemaError

if TYPE_CHECKING:
    from strandline_client.schemas.codec import Codec


class Subject(NamedTuple):
    """The version of a subject with which keys or values are encoded."""

    codec: Codec
    name: str
    schema: Schema
    message: str = ""
    """The Protobuf message that the user chose with `--message`, or an empty string."""
    has_cells: bool = False
    """Whether each text is a CSV row, whose strings get the types of the schema's fields."""

    def encode(self, text: bytes, decoded_as: Any = None) -> bytes:
        """Return a JSON text in the wire format. Raises SchemaError.

        `decoded_as` is the description of a schema that `consume --json` printed beside the value, if any. A Protobuf
        schema can have several messages. Unless the user chose one, the message named there is used, so that a copied
        record keeps its type. Without either, the schema's first message is used.
        """
        try:
            return self.codec.encode(
                self.schema, text, self.message_for(decoded_as), has_cells=self.has_cells
            )
        except SchemaError as error:
            raise SchemaError(
                f"does not fit subject {self.name} (schema {self.schema.id}): {error}"
            ) from None

    def message_for(self, decoded_as: Any) -> str:
        """Return the Protobuf message that `encode` uses, or an empty string for the first one."""
        if not self.message and isinstance(decoded_as, dict) and isinstance(decoded_as.get("name"), str):
            return str(decoded_as["name"])
        return self.message

    def encode_column(
        self,
        column: Sequence[bytes | None],
        to_json: Callable[[bytes], bytes],
        encode_one: Callable[[bytes | None], bytes | None],
    ) -> Iterator[bytes | None]:
        """Yield the result of `encode_one` for each item, with few requests to the worker process.

        `to_json` returns the text that `encode_one` would try first.
        """
        texts = [to_json(text) for text in column if text is not None]
        results = self.codec.try_encode(self.schema, texts, self.message, has_cells=self.has_cells)
        for text in column:
            data = None if text is None else next(results)
            yield encode_one(text) if data is None else data


class Encoder(NamedTuple):
    """Encodes keys and values as the user chose. A key or value for which nothing was chosen stays unchanged.

    The methods raise SchemaError. Its message has no subject, as in "is not JSON", because the caller puts the position
    in the input before it, as in "line 7 is not JSON".
    """

    value_subject: Subject | None = None
    key_subject: Subject | None = None
    key_type: str | None = None
    """One of `key_types.KEY_TYPES`, for keys without a schema. It excludes `key_subject`."""

    @property
    def is_active(self) -> bool:
        """Whether any encoding was chosen."""
        return any(self)

    def for_cells(self) -> Encoder:
        """Return the encoder for values that are CSV rows."""
        if self.value_subject is None:
            return self
        return self._replace(value_subject=self.value_subject._replace(has_cells=True))

    def values(self, column: Sequence[bytes | None]) -> Iterator[bytes | None]:
        """Yield the result of `value` for each item."""
        if self.value_subject is None:
            return iter(column)
        return self.value_subject.encode_column(
            column, lambda text: text.removeprefix(codecs.BOM_UTF8), self.value
        )

    def keys(self, column: Sequence[bytes | None]) -> Iterator[bytes | None]:
        """Yield the result of `key` for each item."""
        if self.key_subject is None:
            return map(self.key, column)
        return self.key_subject.encode_column(column, _key_as_json, self.key)

    def value(self, text: bytes | None) -> bytes | None:
        """Encode a value, which is JSON if it has a subject."""
        if text is None or self.value_subject is None:
            return text
        text = text.removeprefix(codecs.BOM_UTF8)
        try:
            exact_json.loads(text)
        except ValueError as error:
            raise SchemaError(
                f"is not JSON ({error}); write one value per line, as `jq -c .` prints it, or use --whole-file"
            ) from None
        return self.value_subject.encode(text)

    def key(self, text: bytes | None) -> bytes | None:
        """Encode a key as the user typed it.

        With a subject, the text is first tried as JSON, and then as the content of a string. So `42` fits the schema
        "long", and `alice` fits the schema "string" without quotes.
        """
        if text is None or (self.key_subject is None and self.key_type is None):
            return text
        try:
            if self.key_subject is None:
                return key_types.to_bytes(text.decode(), self.key_type)
            as_string = exact_json.dumps(text.decode())
        except ValueError as error:
            raise SchemaError(f"has an invalid key: {error}") from None
        try:
            return self.key_subject.encode(text)
        except SchemaError:
            # Text that looks like an object or an array was meant as JSON, so its error is reported.
            if text.lstrip().startswith((b"{", b"[")):
                raise
        return self.key_subject.encode(as_string)

    def field(self, name: str, value: Any, text: bytes, decoded_as: Any) -> bytes | None:
        """Encode the key or the value of a `--json` line. `name` is "key" or "value".

        `value` is the parsed JSON of that field, and `text` is what `produce` would send without an encoding.
        `decoded_as` is None unless `consume` decoded the field. A decoded field must be encoded again, because its
        consumers expect the original format and not JSON, so it is an error if the user chose no encoding for it.
        """
        if name == "key":
            return self._key_field(value, text, decoded_as)
        if self.value_subject is not None:
            return self.value_subject.encode(exact_json.dumps(value), decoded_as)
        if decoded_as is not None:
            raise SchemaError("has a decoded value; encode it with --schema-registry and --subject")
        return text

    def _key_field(self, key: Any, text: bytes, decoded_as: Any) -> bytes | None:
        if self.key_subject is not None:
            return self.key_subject.encode(exact_json.dumps(key), decoded_as)
        if decoded_as is not None and self.key_type in (None, key_types.TEXT):
            raise SchemaError("has a decoded key; encode it with --key-subject or --key-type")
        return self.key(text)


def _key_as_json(text: bytes) -> bytes:
    """Return a key as a JSON string if it is a word that cannot be JSON, such as `order-7`, and otherwise unchanged."""
    if text.isascii() and text[:1].isalpha() and not text.startswith((b"true", b"false", b"null")):
        return exact_json.dumps(text.decode())
    return text


def encoder_options(command: Command) -> Command:
    """Add the options that select encodings, and pass `encoder`. The command must have the parameter `topic`."""

    @functools.wraps(command)
    def run(
        *,
        codec: Codec | None,
        subject: str | None,
        schema_version: int | None,
        message: str | None,
        key_subject: str | None,
        key_type: str | None,
        **options: Any,
    ) -> Any:
        if key_subject is not None and key_type is not None:
            raise click.UsageError("--key-subject and --key-type cannot be combined; remove one of them")
        if codec is None:
            if any(given is not None for given in (subject, schema_version, message, key_subject)):
                raise click.UsageError(
                    "--subject, --schema-version, --message and --key-subject need --schema-registry URL"
                )
            return command(encoder=Encoder(key_type=key_type), **options)
        name = f"{options['topic']}-value" if subject is None else subject
        subject_for_values = _open_subject(codec, name, schema_version, message or "")
        subject_for_keys = None if key_subject is None else _open_subject(codec, key_subject, None, "")
        _warn_of_other_context(subject_for_values, f"{options['topic']}-value")
        if subject_for_keys is not None:
            _warn_of_other_context(subject_for_keys, f"{options['topic']}-key")
        return command(encoder=Encoder(subject_for_values, subject_for_keys, key_type), **options)

    decorated: Command = run
    for option in (
        key_type_option,
        click.option(
            "--key-subject", metavar="NAME", help="Also encode keys, with this subject's latest schema."
        ),
        click.option(
            "--message", metavar="NAME", help="Protobuf message of the values.  [default: the first]"
        ),
        click.option(
            "--schema-version", type=click.IntRange(1), help="Version of --subject.  [default: the latest]"
        ),
        click.option("--subject", metavar="NAME", help="Subject of the values.  [default: TOPIC-value]"),
        registry_options("Encode JSON values with a schema of this registry. No schema is registered."),
    ):
        decorated = option(decorated)
    return decorated


def _warn_of_other_context(chosen: Subject, topic_subject: str) -> None:
    """Warn if consumers would decode the records with another schema than the chosen one.

    A record has only the schema's id, and each *context* (namespace) of a registry has its own ids. Consumers look the
    id up in the context of the topic's subject. If the chosen subject is in another context, they may find an unrelated
    schema.
    """
    if chosen.name == topic_subject:
        return
    # If the lookup fails, consumers get an error too and not wrong data, so there is nothing to warn of.
    with contextlib.suppress(SchemaError):
        schema_for_consumers = chosen.codec.registry.by_id(chosen.schema.id, topic_subject)
        if schema_for_consumers != chosen.schema:
            warn(
                f"id {chosen.schema.id} means another schema for {topic_subject} than for {chosen.name}; consumers must "
                "select that subject's context, with /contexts/NAME at the end of the registry's URL"
            )


def _open_subject(codec: Codec, name: str, version: int | None, message: str) -> Subject:
    """Fetch and compile a subject's schema. Raises ClickException."""
    try:
        schema, rules = codec.registry.by_subject(name, version)
        codec.prepare(schema)
    except SchemaError as error:
        raise click.ClickException(f"{error}; produce only uses schemas that are registered") from None
    if message and schema.type != PROTOBUF:
        raise click.UsageError(f"--message applies only to Protobuf, but subject {name} is {schema.type}")
    # A schema can have *rules*, which Confluent's serializers run on each record, for example to validate or encrypt a
    # field. `produce` runs none. That deserves only a warning, unless it would expose data.
    if any(rule.startswith("ENCRYPT") for rule in rules):
        raise click.ClickException(
            f"subject {name} has a rule that encrypts data, and produce runs no rules, so it would write that data in "
            "the clear; use a producer with Confluent's serializers"
        )
    if rules:
        warn(printable(f"the rules of subject {name} are not run: {', '.join(sorted(rules))}"))
    return Subject(codec, name, schema, message)
