"""Stores each User's password and client settings in a Secret with the User's name and namespace.

The controller decides which password a User has (`controller.users.user_passwords`), and does not depend on Kubernetes.
This module implements its storage interfaces with Secrets:

- `SecretPasswords` reads and writes the Secret that an application mounts in order to connect as a User.
- `ApiSecretReader` reads a *password source*: a Secret in which an administrator supplies a User's password.
- `login_connection` chooses the listener whose address goes into the client settings.

A Secret with the User's name may belong to another application. The operator therefore first reads only the Secret's
metadata, and changes the Secret only if it belongs to the User. Kubernetes deletes the Secret together with that User.

Backup tools restore a Secret without its owner reference. The User then *adopts* the Secret, so that the password does
not change under the applications that use it.

The generated administrator has no User object, so its Secret belongs to the Cluster.
"""

import base64
import contextlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from strandline_cluster.access.user_credentials import credentials_secret_name
from strandline_cluster.model import (
    API_VERSION,
    CLUSTER,
    LABEL_CLUSTER,
    USER,
    Cluster,
    Object,
    User,
    new_secret,
)
from strandline_cluster.model.user import SecretKey
from strandline_cluster.stores.kubernetes_api import ApiRejection, Denied
from strandline_cluster.stores.store import Conflict, Invalid
from strandline_operator.controller.users.user_passwords import (
    CA_KEY,
    KEYS_WITH_PASSWORD,
    LABEL_PASSWORD_SOURCE,
    SCRAM_SHA_256,
    Connection,
    ForeignSecretError,
    Source,
    StoredPassword,
)
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.client_listeners import (
    CLUSTER_IP,
    SCRAM,
    client_listeners,
    listener_entries,
)
from strandline_operator.kubernetes.names import FIELD_MANAGER
from strandline_operator.kubernetes.plan import is_orphan, is_owned

# Identifies the client settings in a Secret, so that outdated ones are detected from the metadata alone. The value
# begins with the username (see `StoredPassword.settings`).
ANNOTATION_SETTINGS: Final = "strandline.io/made-for"
ANNOTATION_ADOPTED: Final = "strandline.io/adopted"
"""Records an adoption as the UID of the Secret and the UID of its User, separated by a space.

If the Secret is backed up and restored again, it gets a new UID. The annotation then no longer matches and is ignored,
so the restored User can adopt the Secret.
"""


def login_connection(cluster: Cluster) -> Connection | None:
    """Return how clients with a password connect, or None if no listener accepts passwords.

    A listener that already has an address is preferred, and among those a listener inside the Kubernetes cluster.
    """
    statuses = cluster.status.get("listeners") or ()
    addresses = {status["name"]: status.get("bootstrap", "") for status in statuses}
    listeners = [listener for listener in client_listeners(cluster) if listener.authentication == SCRAM]
    if not listeners:
        return None
    preferred = min(
        listeners, key=lambda listener: (not addresses.get(listener.name), listener.type != CLUSTER_IP)
    )
    return Connection(
        addresses.get(preferred.name, ""),
        preferred.security_protocol,
        preferred.tls_secret or "",
        needs_ca=preferred.operator_issues,
        offers_sha_256=any(SCRAM_SHA_256 in listener.additional_mechanisms for listener in listeners),
        reserved_secrets=_reserved_secrets(cluster),
    )


def _reserved_secrets(cluster: Cluster) -> frozenset[str]:
    """Return the names of the Secrets that the Cluster itself uses, and that a User's Secret must therefore not have.

    The Secrets in `spec.pod` are not reserved, because a sidecar may mount a User's Secret in order to connect.
    """
    names = {credentials_secret_name(cluster.name), f"{cluster.name}-inter-broker"}
    if any(listener.operator_issues for listener in client_listeners(cluster)):
        names.add(f"{cluster.name}-ca")
    names.update(_named_secrets(listener_entries(cluster)))
    for section in ("tiering", "bootstrap", "certificateAuthority"):
        names.update(_named_secrets(cluster.spec.get(section)))
    return frozenset(names)


def _named_secrets(value: object) -> Iterator[str]:
    """Yield the names of the Secrets to which a part of a spec refers, at any depth."""
    if isinstance(value, list):
        for item in value:
            yield from _named_secrets(item)
    elif isinstance(value, dict):
        if "secretName" in value:
            yield value["secretName"]
        if isinstance(value.get("credentialsSecret"), dict):
            yield value["credentialsSecret"]["name"]
        yield from _named_secrets(list(value.values()))


class ApiSecretReader:
    """Reads Secrets that belong to no User. It implements `controller.users.user_passwords.SecretReader`."""

    def __init__(self, client: KubernetesClient) -> None:
        self._client = client

    async def version(self, namespace: str, name: str) -> str | None:
        """Return the resource version of a Secret without reading its data, or None if the Secret is missing."""
        with _as_store_error(name):
            secret = await self._client.metadata("Secret", namespace, name)
        return secret["metadata"]["resourceVersion"] if secret is not None else None

    async def source(self, namespace: str, reference: SecretKey, *, with_password: bool) -> Source | None:
        """Return a password source, or None if its Secret is missing, is being deleted, or lacks the label.

        The label `LABEL_PASSWORD_SOURCE` marks a Secret as one that may be copied. Without `with_password`, only the
        metadata is read and the result has an empty password. The label is checked on both kinds of read, because it
        can be removed between them.
        """
        read = self._client.get if with_password else self._client.metadata
        with _as_store_error(reference.name):
            secret = await read("Secret", namespace, reference.name)
        if secret is None:
            return None
        metadata = secret["metadata"]
        is_labelled = (metadata.get("labels") or {}).get(LABEL_PASSWORD_SOURCE) == "true"
        if not is_labelled or metadata.get("deletionTimestamp"):
            return None
        return Source(metadata["uid"], metadata["resourceVersion"], _password_in(secret, reference.key))


class SecretPasswords:
    """Keeps each User's password in a Secret. It implements `controller.users.user_passwords.Passwords`."""

    advice = "add a listener with authentication.type scram-sha-512"

    def __init__(self, client: KubernetesClient) -> None:
        self._client = client
        self.secret_reader = ApiSecretReader(client)

    def place(self, user: User) -> str:
        """Return where the password is stored, for use in messages."""
        return f"Secret {user.name}"

    async def metadata_of(self, user: User) -> StoredPassword | None:
        """Return the version and the settings of a User's Secret without reading its data, or None if it is missing.

        A restored Secret is adopted first, which is a write. Raises ForeignSecretError if the Secret belongs to another
        owner.
        """
        with _as_store_error(user.name):
            secret = await self._client.metadata("Secret", user.meta.namespace, user.name)
        if secret is None:
            return None
        if _is_adoptable(secret, user):
            secret = await self._adopt(secret, user)
        if not is_owned(secret, user.uid) and _adopter_of(secret) != user.uid:
            raise ForeignSecretError(
                f"Secret {user.name} belongs to another owner and is not changed; delete it, or rename the User"
            )
        return _stored_password(secret)

    async def _adopt(self, secret: Object, user: User) -> Object:
        """Make the User the owner of a restored Secret, and return the changed Secret.

        OpenShift lets a client add an owner reference only if the client may also delete the object. If the write is
        denied, the adoption is recorded in the annotation alone. Kubernetes will then not delete the Secret with its
        User, but the annotation still keeps a later User of the same name from inheriting the password.
        """
        # These two fields make the patch fail if the Secret has been changed or replaced since it was read.
        metadata = {key: secret["metadata"][key] for key in ("uid", "resourceVersion")}
        metadata["annotations"] = {ANNOTATION_ADOPTED: f"{metadata['uid']} {user.uid}"}
        owned = metadata | {"ownerReferences": [_owner_reference(user)]}
        with _as_store_error(user.name):
            try:
                return await self._client.merge("Secret", user.meta.namespace, user.name, {"metadata": owned})
            except Denied:
                return await self._client.merge(
                    "Secret", user.meta.namespace, user.name, {"metadata": metadata}
                )

    async def read(self, user: User) -> str:
        """Return the User's password, or an empty string if there is none. Raises ForeignSecretError."""
        # This call also checks the owner, so the data of a foreign Secret is not requested.
        if await self.metadata_of(user) is None:
            return ""
        with _as_store_error(user.name):
            secret = await self._client.get("Secret", user.meta.namespace, user.name)
        return _password_in(secret or {}, "password")

    async def write(
        self, user: User, values: Mapping[str, str], settings: str, old: StoredPassword | None
    ) -> StoredPassword:
        """Store `values` as the data of the User's Secret, and `settings` as its `ANNOTATION_SETTINGS`.

        `old` is what the caller last read, or None if there was no Secret. Raises Conflict if that is no longer true.
        """
        data = {name: base64.b64encode(text.encode()).decode() for name, text in values.items()}
        secret = new_secret(user.name, data)
        secret["metadata"] |= {
            "namespace": user.meta.namespace,
            "labels": _labels(user),
            "annotations": {ANNOTATION_SETTINGS: settings},
            "ownerReferences": [_owner_reference(user)],
        }
        with _as_store_error(user.name):
            if old is None:
                stored = await self._client.create(secret)
            else:
                uid, _, version = old.version.partition("/")
                metadata = {
                    "uid": uid,
                    "resourceVersion": version,
                    "annotations": secret["metadata"]["annotations"],
                }
                # In a merge patch, null removes a key. A former password or CA thus cannot remain under a key that
                # `values` lacks.
                removals = dict.fromkeys((CA_KEY, *KEYS_WITH_PASSWORD))
                patch = {"metadata": metadata, "data": removals | data}
                stored = await self._client.merge("Secret", user.meta.namespace, user.name, patch)
        if stored is None:
            raise Conflict("Secret", user.name, ())
        return _stored_password(stored)

    async def ca_certificate(self, namespace: str, tls_secret: str) -> str | None:
        """Return the PEM certificates with which clients verify a listener, or None if its Secret is missing.

        They come from `ca.crt`, or else are the self-signed certificates in `tls.crt`. The result is empty if there are
        neither.
        """
        try:
            secret = await self._client.get("Secret", namespace, tls_secret)
        except ApiRejection as error:
            raise Invalid(str(error)) from None
        if secret is None:
            return None
        data = secret.get("data") or {}
        self_signed = [
            certificate
            for certificate in _certificates(data.get("tls.crt", ""))
            if certificate.issuer == certificate.subject
        ]
        trusted = _certificates(data.get(CA_KEY, "")) or self_signed
        # Encoded again, so that a private key in the same file never reaches a User.
        return "".join(certificate.public_bytes(Encoding.PEM).decode() for certificate in trusted)

    async def keep_only(self, users: Iterable[User]) -> None:
        """Do nothing, because Kubernetes itself deletes the Secret of a deleted User."""


def _password_in(secret: Object, key: str) -> str:
    """Return a value without the byte order mark and the last line break that editors add to a file."""
    encoded = (secret.get("data") or {}).get(key) or ""
    return base64.b64decode(encoded).decode("utf-8-sig", errors="replace").rstrip("\r\n")


def _labels(user: User) -> dict[str, str]:
    return {LABEL_CLUSTER: user.cluster, "app.kubernetes.io/managed-by": FIELD_MANAGER}


def _owner_reference(user: User) -> Object:
    kind, name = (CLUSTER, user.cluster) if user.is_generated else (USER, user.name)
    return {"apiVersion": API_VERSION, "kind": kind, "name": name, "uid": user.uid, "controller": True}


def _is_adoptable(secret: Object, user: User) -> bool:
    """Return whether the operator wrote a Secret for this username, and the Secret now belongs to no User."""
    # The labels are not enough, because the Cluster's own Secrets have them too. Those Secrets have no client settings.
    is_for_user = _stored_password(secret).settings.startswith(f"{user.username} ")
    return is_for_user and is_orphan(secret, _labels(user)) and not _adopter_of(secret)


def _adopter_of(secret: Object) -> str:
    """Return the UID of the User that adopted a Secret, or an empty string."""
    annotation: str = (secret["metadata"].get("annotations") or {}).get(ANNOTATION_ADOPTED, "")
    secret_uid, _, user_uid = annotation.partition(" ")
    return user_uid if secret_uid == secret["metadata"]["uid"] else ""


def _certificates(encoded: str) -> list[x509.Certificate]:
    """Return the certificates in a value of a Secret. A value that is empty or not PEM has none."""
    try:
        return x509.load_pem_x509_certificates(base64.b64decode(encoded))
    except ValueError:
        return []


@contextlib.contextmanager
def _as_store_error(secret_name: str) -> Iterator[None]:
    """Translate a rejected request into the errors that the controller handles.

    Status 404 or 409 means that the Secret was deleted or changed after it was read, and becomes Conflict. Any other
    rejection becomes Invalid.
    """
    try:
        yield
    except ApiRejection as rejection:
        if rejection.code in (404, 409):
            raise Conflict("Secret", secret_name, ()) from None
        raise Invalid(str(rejection)) from None


def _stored_password(secret: Object) -> StoredPassword:
    metadata = secret["metadata"]
    settings = (metadata.get("annotations") or {}).get(ANNOTATION_SETTINGS, "")
    return StoredPassword(f"{metadata['uid']}/{metadata['resourceVersion']}", settings)
