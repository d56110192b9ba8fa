"""Decides what manifests change in the store of `strandline dev`, and which data or protection each change removes.

On Kubernetes, the API server merges a manifest into the stored object. A local cluster has no API server, so
`ApplyPlanner` does that work, in three steps:

1. `ApplyPlanner.read` takes a snapshot of the cluster's objects, which the code calls the *world*.
2. `ApplyPlanner.plan` compares one manifest with the stored object. The result is a patch, with a warning for each
   *loss*: a change that deletes records or weakens their protection, such as a shorter retention.
3. `ApplyPlanner.write` stores the patch. A command can show the warnings and ask for confirmation before this step.

In this module, `old` is the stored object and `wanted` is the manifest, adapted to the local store. `existing` is the
topic that brokers already store, which may exist without a Topic object.

The embedded store holds one Cluster. A Cluster manifest configures that one regardless of its name, and every other
object belongs to it regardless of its clusterRef, so manifests written for Kubernetes work unchanged. On Kubernetes, a
manifest under another name would create another cluster. The Cluster therefore records the name of the manifest that last
configured it, and a manifest under another name is rejected if it removes brokers, access control or records.
"""

import contextlib
import copy
import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Any

from strandline_cli.output import plural
from strandline_cli.store.declarations import ANNOTATION_MANIFEST_NAME, ANNOTATION_SOURCE
from strandline_cli.store.dev_defaults import dev_defaults
from strandline_cli.store.layout import CLUSTER_NAME
from strandline_cli.store.namespaces import is_namespace_name, put_namespace, store_in
from strandline_cli.store.object_change import Applied, ObjectChange, config_of
from strandline_cli.store.scale_check import scale_down_problem, scale_down_warning
from strandline_cli.store.stored_cluster import read_world
from strandline_cli.topic_losses import TopicChange
from strandline_cluster.access import tenancy
from strandline_cluster.access.tenancy import DEFAULT_NAMESPACE
from strandline_cluster.model import (
    ANNOTATION_RESTORED_FROM,
    CLUSTER,
    CREATED_BY_KAFKA_ADMIN,
    LABEL_CREATED_BY,
    NAMESPACE,
    TOPIC,
    USER,
    Cluster,
    Object,
    Topic,
)
from strandline_cluster.model.declaration import ANNOTATION_ADOPTED_CONFIG, ANNOTATION_LAST_APPLIED
from strandline_cluster.model.partition_set import MIN_ISR
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.partitions.transitions import change_config, default_min_isr
from strandline_cluster.reports.wording import first_names
from strandline_cluster.settings import topic_config
from strandline_cluster.settings.cluster_settings import has_tiering
from strandline_cluster.settings.config_losses import config_losses
from strandline_cluster.settings.retention_grace import grace_period_ms
from strandline_cluster.stores.json_patch import apply as apply_patch
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import AlreadyExists, Conflict, NotFound, Operation, retry_on_conflict
from strandline_cluster.validation.manifests import Document, validate
from strandline_cluster.validation.schema import ManifestError, Problem
from strandline_operator.controller.losses import ambiguous_settings, cluster_losses
from strandline_operator.controller.topics.adoption import adoption_patch, current_replicas, kept_retention
from strandline_operator.controller.topics.undelete import awaits_replacement, undelete_target
from strandline_operator.controller.world import ANNOTATION_PAUSED, TopicSets, World

BEING_DELETED = "is being deleted; apply it again when it is gone"
"""The end of the rejection of a manifest whose object still waits for its finalizer."""
# The fields of a Cluster that commands write. Any other field came from a manifest.
_SET_BY_COMMANDS = frozenset(
    ("replicas", "kafkaAdmin", "deletionPolicy", "tiering", "flush", "config", "cordonedBrokers", "drainedBrokers")
)  # fmt: skip
# The *client label* marks a Topic that Kafka clients manage. This is the smallest value of kubectl's last-applied
# annotation which shows that a manifest, and not a client's request, has set that label.
_LABELLED_MANIFEST = json.dumps(
    {"metadata": {"labels": {LABEL_CREATED_BY: CREATED_BY_KAFKA_ADMIN}}, "spec": {}}
)
# The errors of a write whose object has changed since it was planned.
_STALE_PLAN_ERRORS = (AlreadyExists, Conflict, NotFound)


def localize(manifest: Object, cluster: str, namespace: str = "") -> Object:
    """Return a copy of a manifest that refers to the store's only Cluster, whose name is `cluster`.

    `namespace` is given for a tenant's object, which keeps its namespace. Any other object loses its namespace.
    """
    local = copy.deepcopy(manifest)
    if namespace:
        local["spec"]["clusterRef"] = {"name": cluster, "namespace": DEFAULT_NAMESPACE}
        return local
    local["metadata"].pop("namespace", None)
    if local["kind"] == CLUSTER:
        local["metadata"]["name"] = cluster
    else:
        local["spec"]["clusterRef"]["name"] = cluster
    return local


class ApplyPlanner:
    """Plans and writes the changes of one set of manifests.

    The planner sees the whole set, because manifests affect each other. For example, a Topic with three replicas
    deserves no warning if a Cluster manifest in the same set adds the third broker.
    """

    def __init__(
        self, store: SqliteStore, world: World, documents: Sequence[Document], *, force: bool
    ) -> None:
        self._store = store
        self._world = world
        self._documents = documents
        self._force = force

    @classmethod
    async def read(
        cls,
        store: SqliteStore,
        documents: Sequence[Document],
        *,
        force: bool = False,
        namespaces: Mapping[str, Mapping[str, str]] | None = None,
    ) -> ApplyPlanner:
        """Return a planner. `force` accepts a Cluster manifest under another name. Raises StoreError.

        `namespaces` has the labels of the Namespaces that will be written with the documents.
        """
        world = await read_world(store, await store.cluster_name(CLUSTER_NAME))
        stored_namespaces, _ = await store.list(NAMESPACE)
        labels = {obj["metadata"]["name"]: obj["metadata"].get("labels") or {} for obj in stored_namespaces}
        labels.update(namespaces or {})
        return cls(store, replace(world, namespaces=labels), documents, force=force)

    async def plan(self, document: Document, old: Object | None = None) -> ObjectChange:
        """Return what a manifest changes in the stored object, or in `old` if that is given. Writes nothing.

        Raises ManifestError when the change is rejected (a partition decrease, for example), and StoreError.
        """
        namespace = self._namespace_of(document)
        wanted = localize(document.object, self._world.cluster_name, namespace)
        kind, name = wanted["kind"], wanted["metadata"]["name"]
        namespace_exists = not namespace or self._store.has_namespace(namespace)
        if namespace_exists and not old:
            with contextlib.suppress(NotFound):
                old = await store_in(self._store, namespace).get(kind, name)
        if old is not None and old["metadata"].get("deletionTimestamp"):
            raise _rejection(document, BEING_DELETED)
        try:
            if kind == CLUSTER:
                change = self._plan_cluster(document, old, wanted)
            elif kind == TOPIC:
                change = self._plan_topic(document, old, wanted)
            else:
                change = _change(old, wanted)
        except ManifestError as error:
            raise ManifestError([problem.at(document.file) for problem in error.problems]) from None
        warnings = (
            *change.warnings,
            *self._unexpected_effect_warnings(change),
            *self._name_warnings(document, change),
        )
        return replace(change, warnings=warnings)

    def _name_warnings(self, document: Document, change: ObjectChange) -> Iterator[str]:
        """Yield a warning if a manifest has another name for the Cluster than the store or the Cluster's manifest has."""
        local_name = self._world.cluster_name
        if document.key.kind == CLUSTER:
            former_name = _annotations(change.old).get(ANNOTATION_MANIFEST_NAME) if change.old else None
            if _annotations(change.new)[ANNOTATION_MANIFEST_NAME] not in (local_name, former_name):
                yield f"a data directory has one Cluster, which this manifest configures; commands call it {local_name}"
            return
        referenced = document.object["spec"]["clusterRef"]["name"]
        if self._cluster_manifest_names and referenced not in (local_name, *self._cluster_manifest_names):
            yield (
                f"spec.clusterRef.name is {referenced}, but the Cluster's manifest has the name "
                f"{self._cluster_manifest_names[-1]}; this works here, but on Kubernetes the Cluster would not be found"
            )

    @cached_property
    def _cluster_manifest_names(self) -> list[str]:
        """The Cluster names that a `clusterRef` could refer to on Kubernetes.

        These are the names of the Cluster manifests in this set. If the set has none, the result is the name of the
        last Cluster manifest that was applied, or is empty.
        """
        if self._cluster_manifests:
            return [
                _annotations(cluster).get(ANNOTATION_MANIFEST_NAME, cluster["metadata"]["name"])
                for cluster in self._cluster_manifests
            ]
        annotations = self._world.cluster.meta.annotations if self._world.cluster is not None else {}
        return [annotations[ANNOTATION_MANIFEST_NAME]] if ANNOTATION_MANIFEST_NAME in annotations else []

    def _unexpected_effect_warnings(self, change: ObjectChange) -> Iterator[str]:
        """Yield a warning for each valid value that will not have the effect that its author probably expects."""
        before, after = config_of(change.old), config_of(change.new)
        # Only new and changed settings are checked, so applying the same manifest again does not repeat a warning.
        yield from ambiguous_settings(dict(sorted(after.items() - before.items())))
        if change.new["kind"] == USER and "password" in change.new["spec"].get("authentication", {}):
            yield "a local cluster has no Secrets, so it ignores authentication.password and generates a password"
        if change.new["kind"] == TOPIC and self._future_cluster is not None:
            replicas, brokers = change.new["spec"].get("replicas", 1), self._future_cluster.replicas
            if replicas > brokers:
                yield (
                    f"spec.replicas is {replicas}, but the cluster has {plural(brokers, 'broker')}, so the Topic will not "
                    f"be ready; lower spec.replicas, or run: strandline scale {replicas}"
                )

    @cached_property
    def _future_cluster(self) -> Cluster | None:
        """The Cluster after these manifests are applied."""
        cluster = self._world.cluster
        if cluster is None:
            return None
        annotations = cluster.meta.annotations
        for document in self._documents:
            if document.key.kind != CLUSTER:
                continue
            wanted = localize(document.object, cluster.name)
            _keep_dev_defaults(wanted, dev_defaults(annotations, cluster.spec))
            declared = Cluster.from_object(wanted)
            if "replicas" not in document.given:
                declared = replace(declared, replicas=cluster.replicas)
            cluster = declared
        return cluster

    @property
    def current_grace_period_ms(self) -> int:
        """The `retentionGracePeriod` in effect, which is the former one while a shorter period waits."""
        return grace_period_ms(self._world)

    @property
    def has_grace_period(self) -> bool:
        """Whether a shorter retention waits for `spec.retentionGracePeriod`, before or after these manifests."""
        future = self._future_cluster
        return self.current_grace_period_ms > 0 or (
            future is not None and future.retention_grace_period_ms > 0
        )

    @cached_property
    def _future_tenants(self) -> tenancy.Tenants:
        """The tenants that the Cluster will have after these manifests are applied."""
        recorded = tenancy.recorded_tenants(self._world.state)
        return tenancy.resolve(self._future_cluster, recorded, self._world.namespaces, tuple).granted

    def _with_tenant_limits(self, existing: TopicSets, config: Mapping[str, str]) -> Mapping[str, str]:
        """Return `config` with its retention capped by the limits that the topic's tenant will have, if it has one."""
        tenant = tenancy.tenant_of_topic(self._future_tenants, existing.topic_name, existing.head.owner)
        return config if tenant is None else tenancy.cap_retention(tenant, config)

    def _tenant_losses(self) -> Iterator[str]:
        """Yield a sentence for each way in which the tenants' limits shorten the retention of existing topics."""
        topics_by_loss: dict[str, list[str]] = {}
        for sets in self._world.sets:
            if sets.head.deleting:
                continue
            limited = self._with_tenant_limits(sets, sets.head.config)
            for loss in config_losses(sets.head.config, limited):
                topics_by_loss.setdefault(loss, []).append(sets.topic_name)
        for loss, names in topics_by_loss.items():
            yield f"a tenant's limit applies to {first_names(sorted(names))}: {loss}"

    def topic_changes(self, changes: Sequence[ObjectChange]) -> list[TopicChange]:
        """Return the combined effect of Topics, cluster-wide defaults and tenants' limits on the existing topics."""
        world = self._world
        # With a grace period, a stored manifest may still wait to take effect.
        changed = [
            change.new
            for change in changes
            if change.outcome is not Applied.UNCHANGED or self.has_grace_period
        ]
        topics = [Topic.from_object(obj) for obj in changed if obj["kind"] == TOPIC]
        declared = {topic.topic_name: topic for topic in topics}
        names = set(declared)
        if any(obj["kind"] == CLUSTER for obj in changed):
            names.update(sets.topic_name for sets in world.sets)
        defaults = replace(world, cluster=self._future_cluster).topic_defaults
        effects = []
        for name in sorted(names.difference(INTERNAL_TOPICS)):
            topic = declared.get(name) or world.owner(name)
            existing = world.live_sets(name)
            if existing is None and topic is not None:
                existing = undelete_target(world, topic)
            if existing is None:
                continue  # A new topic has no records that a change could affect.
            after = self._with_tenant_limits(existing, self._future_config(existing, topic, defaults))
            partition_count = sum(len(slice_.partitions) for slice_ in existing.slices)
            adds_partitions = name in declared and declared[name].partitions > partition_count
            effects.append(TopicChange(name, existing.head.config, after, adds_partitions))
        return effects

    def _future_config(
        self, existing: TopicSets, topic: Topic | None, defaults: Mapping[str, str]
    ) -> Mapping[str, str]:
        """Return the settings that a topic will have under the new `defaults`. `topic` is its Topic, if one is known."""
        if topic is not None:
            own = topic_config.usable(topic.config, defaults=defaults, tiering=has_tiering(self._world))
            return {**defaults, **own}
        if existing.head.owner is None or not existing.head.owner.topic:
            return existing.head.config
        # The planner does not read tenants' Topics, so it assumes that a value equal to the default is inherited.
        return {**defaults, **dict(existing.head.config.items() - self._world.topic_defaults.items())}

    async def write(self, document: Document, planned: ObjectChange) -> ObjectChange:
        """Write a planned change, and plan it again if the object has changed meanwhile. Raises the errors of `plan`."""
        is_first_attempt = True

        async def attempt() -> ObjectChange:
            nonlocal is_first_attempt
            change = planned if is_first_attempt else await self.plan(document)
            is_first_attempt = False
            await self._write_once(change)
            return change

        try:
            return await retry_on_conflict(attempt, changed=_STALE_PLAN_ERRORS)
        except _STALE_PLAN_ERRORS:
            raise _rejection(document, "is being modified concurrently; try again") from None

    async def _write_once(self, change: ObjectChange) -> None:
        """Create or patch the object. Raises one of `_STALE_PLAN_ERRORS` if the object is no longer as it was planned."""
        kind, old = change.new["kind"], change.old
        store = self._store.in_namespace(change.namespace) if change.namespace else self._store
        if old is None:
            if change.namespace:
                await put_namespace(self._store, change.namespace)
            await store.create(kind, change.new)
        elif change.operations:
            name = old["metadata"]["name"]
            # The plan for a second Cluster manifest may start from an object that was not stored yet.
            uid = old["metadata"].get("uid", "")
            tests = [("/spec", old["spec"]), ("/metadata/deletionTimestamp", None)]
            await store.patch_if(kind, name, uid=uid, tests=tests, operations=change.operations)

    def _namespace_of(self, document: Document) -> str:
        """Return the namespace in whose store a tenant's object belongs. Raises ManifestError.

        An empty string means that the object belongs in the Cluster's own store.
        """
        kind, metadata = document.key.kind, document.object["metadata"]
        namespace = metadata.get("namespace") or DEFAULT_NAMESPACE
        if kind == CLUSTER or not self._has_separate_store(namespace):
            # The object loses its namespace here, so two objects of the same name would overwrite each other.
            if self._name_counts[kind, metadata["name"]] > 1 and document.key.namespace:
                raise _rejection(
                    document, "is declared in another namespace too, and the Cluster has no tenants"
                )
            return ""
        if not is_namespace_name(namespace):
            raise _rejection(document, f'metadata.namespace "{namespace}" is not a valid name of a namespace')
        if not document.key.namespace:
            advice = (
                f"set spec.clusterRef.namespace to {DEFAULT_NAMESPACE}"
                if kind in (TOPIC, USER)
                else "remove it"
            )
            raise _rejection(
                document, f"has metadata.namespace {namespace}, where there is no Cluster; {advice}"
            )
        return str(namespace)

    def _has_separate_store(self, namespace: str) -> bool:
        """Return whether a namespace's objects are kept apart from those of the Cluster's own namespace."""
        if namespace in self._own_namespaces:
            return False
        if self._has_tenants:
            return True
        return is_namespace_name(namespace) and self._store.has_namespace(namespace)

    @cached_property
    def _cluster_manifests(self) -> list[Object]:
        """The Cluster manifests among the documents."""
        return [document.object for document in self._documents if document.key.kind == CLUSTER]

    @cached_property
    def _own_namespaces(self) -> set[str]:
        """The namespaces that mean "next to the Cluster": the default one, and those of the Cluster manifests."""
        return {
            DEFAULT_NAMESPACE,
            *(
                cluster["metadata"].get("namespace") or DEFAULT_NAMESPACE
                for cluster in self._cluster_manifests
            ),
        }

    @cached_property
    def _has_tenants(self) -> bool:
        """Whether the stored Cluster or a Cluster manifest has `spec.tenants`."""
        stored = self._world.cluster
        if stored is not None and stored.spec.get("tenants"):
            return True
        return any(cluster["spec"].get("tenants") for cluster in self._cluster_manifests)

    @cached_property
    def _name_counts(self) -> Counter[tuple[str, str]]:
        """How many documents have each kind and name, across all namespaces."""
        return Counter(
            (document.key.kind, document.object["metadata"]["name"]) for document in self._documents
        )

    def scale_down_problem(self, change: ObjectChange) -> str:
        """Return why the brokers that a change removes cannot be emptied; an empty string if they can."""
        if change.new["kind"] != CLUSTER:
            return ""
        pending = (
            Topic.from_object(document.object) for document in self._documents if document.key.kind == TOPIC
        )
        return scale_down_problem(self._world, Cluster.from_object(change.new), pending)

    def _plan_cluster(self, document: Document, old: Object | None, wanted: Object) -> ObjectChange:
        """Plan a Cluster manifest. This modifies `wanted`.

        Raises ManifestError if the manifest causes losses and seems to be meant for another cluster, because it has
        another name than the previous manifest.
        """
        # An exported Cluster is named after the local store. Its annotation still has the name of the original
        # manifest, so the annotation takes precedence.
        name = _annotations(wanted).get(ANNOTATION_MANIFEST_NAME, document.key.name)
        _annotate(wanted, ANNOTATION_MANIFEST_NAME, name)
        if old is None:
            return _change(None, wanted)
        notes = []
        if wanted["spec"].get("tiering") not in (None, old["spec"].get("tiering")):
            notes.append(
                "spec.tiering is ignored, because the data directory keeps its bucket (strandline dev --bucket)"
            )
        # A manifest cannot change these fields. It also keeps the number of brokers, unless it sets that number.
        kept = {"flush", "tiering"}
        if "replicas" not in document.given:
            kept.add("replicas")
        wanted["spec"] |= {key: old["spec"][key] for key in kept if key in old["spec"]}
        _keep_dev_defaults(wanted, dev_defaults(_annotations(old), old["spec"]))
        change = _change(old, wanted)
        before, after = Cluster.from_object(old), Cluster.from_object(change.new)
        losses = list(cluster_losses(before, after))
        # Unlike the losses, the notes never cause a rejection.
        warning = scale_down_warning(self._world, after)
        if warning:
            notes.append(warning)
        omitted = sorted(before.config.keys() - after.config.keys())
        if omitted:
            settings = ", ".join(f"{key}={before.config[key]}" for key in omitted)
            notes.append(f"this manifest unsets {settings}; to keep a setting, add it to spec.config")
        if self._has_topics:
            built_in = {MIN_ISR: str(default_min_isr(after.replicas))}
            old_defaults = {**built_in, **replace(self._world, cluster=before).topic_defaults}
            new_defaults = {**built_in, **replace(self._world, cluster=after).topic_defaults}
            losses += (f"the default of {loss}" for loss in config_losses(old_defaults, new_defaults))
        if before.spec.get("tenants") != after.spec.get("tenants"):
            losses += self._tenant_losses()
        expected_name = self._expected_manifest_name(old, wanted)
        has_other_name = expected_name is not None and expected_name != name
        if losses and has_other_name and not self._force:
            raise _rejection(
                document,
                f"would replace the running Cluster {expected_name}: {'; '.join(losses)}. To change that Cluster, set "
                f"metadata.name to {expected_name} or use strandline apply --force; for a second cluster, use another "
                "--data-dir",
            )
        return replace(change, warnings=(*losses, *notes))

    @cached_property
    def _has_topics(self) -> bool:
        """Whether the cluster stores any topic besides the internal ones."""
        return any(sets.topic_name not in INTERNAL_TOPICS for sets in self._world.sets)

    def _expected_manifest_name(self, old: Object, wanted: Object) -> str | None:
        """Return the name that a manifest must have in order to cause losses, or None if any name is accepted.

        Normally, this is the name of the previous manifest. If none is recorded, any name is accepted from the file
        that configured the Cluster before, and for a Cluster that has neither topics nor fields from a manifest.
        """
        recorded = _annotations(old)
        if ANNOTATION_MANIFEST_NAME in recorded:
            return recorded[ANNOTATION_MANIFEST_NAME]
        # Earlier versions recorded only the file.
        source = recorded.get(ANNOTATION_SOURCE)
        same_file = source is not None and source == _annotations(wanted).get(ANNOTATION_SOURCE)
        is_new = old["spec"].keys() <= _SET_BY_COMMANDS and not self._has_topics
        return None if same_file or is_new else self._world.cluster_name

    def _plan_topic(self, document: Document, old: Object | None, wanted: Object) -> ObjectChange:
        """Plan a Topic manifest. This may modify `wanted`.

        A new Topic object whose topic already exists *adopts* that topic. The plan then includes the patch of
        `adoption_patch`, which carries the topic's current values over to the object.
        """
        topic = Topic.from_object(wanted)
        existing = self._world.live_sets(topic.topic_name) or undelete_target(self._world, topic)
        if topic.is_foreign and old is None:
            # The controller decides whether the tenant may adopt a topic. If so, the tenant's limits apply to it.
            current: Mapping[str, str] = {}
            limited: Mapping[str, str] = {}
            if existing is not None:
                current = existing.head.config
                limited = self._with_tenant_limits(existing, current)
            return ObjectChange(None, wanted, warnings=tuple(config_losses(current, limited)))
        if old is not None:
            _keep_undeclared(old, wanted, document.given)
        elif existing is not None and (
            existing.deleting or not awaits_replacement(self._world, topic, existing)
        ):
            defaults, tiering = self._world.topic_defaults, has_tiering(self._world)
            wanted = apply_patch(wanted, adoption_patch(topic, existing, defaults, tiering=tiering))
        change = _change(old, wanted)
        if change.outcome is Applied.UNCHANGED:
            return change
        if _has_client_label(wanted):
            # Record that a manifest set the label. Otherwise the operator would conclude that a Kafka client created the
            # Topic, or that the label is a leftover.
            _annotate(wanted, ANNOTATION_LAST_APPLIED, _LABELLED_MANIFEST)
            change = _change(old, wanted)
        if existing is None:
            return change
        return replace(change, warnings=tuple(self._topic_losses(existing, Topic.from_object(change.new))))

    def _topic_losses(self, existing: TopicSets, topic: Topic) -> Iterator[str]:
        """Yield the warnings about replicas and retention that result from applying `topic` to an existing topic."""
        replicas = current_replicas(existing)
        if topic.declares_replicas and topic.replicas < replicas:
            yield f"spec.replicas falls from {replicas} to {topic.replicas}, so fewer brokers hold each record"
        defaults = self._world.topic_defaults
        own = topic_config.usable(topic.config, defaults=defaults, tiering=has_tiering(self._world))
        changed = change_config(existing.head, self._with_tenant_limits(existing, defaults | own))
        yield from config_losses(existing.head.stored_config, changed.stored_config)
        message = kept_retention(topic, defaults | own, defaults)
        if message:
            yield message


def _keep_dev_defaults(wanted: Object, defaults: Mapping[str, str]) -> None:
    """Copy into a Cluster's manifest the defaults of `strandline dev --config` that the manifest does not set."""
    if defaults:
        wanted["spec"]["config"] = {**defaults, **(wanted["spec"].get("config") or {})}


def _keep_undeclared(old: Object, wanted: Object, given: frozenset[str]) -> None:
    """Copy into a Topic's manifest the values that no manifest has declared, as `kubectl apply` preserves them.

    For example, a Kafka client creates a topic with 12 partitions and its own `retention.ms`. A later manifest that
    mentions neither keeps both. `given` has the fields that the manifest's author wrote, as opposed to defaults.
    """
    spec, topic = wanted["spec"], Topic.from_object(old)
    for field in ("partitions", "replicas"):
        if field in old["spec"] and field not in given:
            spec[field] = old["spec"][field]
    # The *adopted* settings are those that the topic had before a manifest declared it.
    recorded = _annotations(old)
    if ANNOTATION_ADOPTED_CONFIG in recorded:
        adopted = set(recorded[ANNOTATION_ADOPTED_CONFIG].split(","))
    elif topic.created_by_kafka_admin or ANNOTATION_RESTORED_FROM in recorded:
        adopted = set(topic.config)
    else:
        return
    declared = spec.get("config") or {}
    kept = {
        name: old["spec"]["config"][name] for name in topic.config if name in adopted and name not in declared
    }
    if kept:
        spec["config"] = kept | declared
    _annotate(wanted, ANNOTATION_ADOPTED_CONFIG, ",".join(sorted(kept)))


def _change(old: Object | None, wanted: Object) -> ObjectChange:
    """Return the change from `old` to `wanted`. Raises ManifestError if the stored object may not change in that way."""
    if old is None:
        return ObjectChange(None, wanted)
    operations = _difference(old, validate(wanted, old))
    return ObjectChange(old, apply_patch(old, operations), operations)


def _difference(old: Object, wanted: Object) -> list[Operation]:
    """Return a patch that replaces the spec and adds the declared labels and annotations.

    Labels and annotations that the manifest omits are preserved, with two exceptions. The annotation that pauses the
    object is removed, because only a manifest can have set it. The client label is removed, because the manifest now
    manages the topic.
    """
    operations: list[Operation] = []
    if old["spec"] != wanted["spec"]:
        operations.append({"op": "replace", "path": "/spec", "value": wanted["spec"]})
    for field in ("labels", "annotations"):
        declared: dict[str, Any] = wanted["metadata"].get(field) or {}
        present: dict[str, Any] = old["metadata"].get(field) or {}
        missing = {key: value for key, value in declared.items() if present.get(key) != value}
        if missing and not present:
            operations.append({"op": "add", "path": pointer("metadata", field), "value": missing})
        elif missing:
            operations += [
                {"op": "add", "path": pointer("metadata", field, key), "value": value}
                for key, value in missing.items()
            ]
    if ANNOTATION_PAUSED in _annotations(old) and ANNOTATION_PAUSED not in _annotations(wanted):
        operations.append({"op": "remove", "path": pointer("metadata", "annotations", ANNOTATION_PAUSED)})
    if _has_client_label(old) and not _has_client_label(wanted):
        operations.append({"op": "remove", "path": pointer("metadata", "labels", LABEL_CREATED_BY)})
    return operations


def _has_client_label(obj: Object) -> bool:
    return (obj["metadata"].get("labels") or {}).get(LABEL_CREATED_BY) == CREATED_BY_KAFKA_ADMIN


def _annotations(obj: Object) -> Mapping[str, str]:
    return obj["metadata"].get("annotations") or {}


def _annotate(obj: Object, name: str, value: str) -> None:
    obj["metadata"]["annotations"] = {**_annotations(obj), name: value}


def _rejection(document: Document, message: str) -> ManifestError:
    return ManifestError([Problem(message, "", str(document.key), document.file)])
