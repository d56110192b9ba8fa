"""Objects that the CEL rules of the CRDs accept or reject.

The same table runs against the validator of `strandline dev` and against a real API server. `test_cel_rules` checks that
every rule has a case, so the two validators must agree.
"""

import copy
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

Object = dict[str, Any]
Change = Callable[[Object], object]


@dataclass(frozen=True, slots=True)
class Case:
    """A base object with `change` applied. With `update`, it is validated as an update of the base, otherwise as new.

    `refusal` is a substring of the expected error message, or None if the object is accepted.
    """

    name: str
    base: Object
    change: Change
    refusal: str | None = None
    update: bool = False

    def object(self) -> Object:
        """Return the object to validate."""
        result = copy.deepcopy(self.base)
        self.change(result)
        return result


def _tenants(*entries: Object) -> Change:
    return lambda cluster: cluster["spec"].update(tenants=list(entries))


def _subnets(text: str) -> Change:
    return lambda cluster: cluster["spec"].update(brokerConfig={"rack_subnets": text})


def _one_replica_with_minimum(minimum: str | int) -> Change:
    return lambda topic: topic["spec"].update(replicas=1, config={"min.insync.replicas": minimum})


def _manifest(kind: str, name: str, spec: Object) -> Object:
    return {"apiVersion": "strandline.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}


TOPIC = _manifest("Topic", "orders", {"clusterRef": {"name": "demo"}, "partitions": 3})
RENAMED = _manifest("Topic", "orders-v1", {"clusterRef": {"name": "demo"}, "topicName": "Orders_v1"})
CLUSTER = _manifest(
    "Cluster",
    "demo",
    {
        "storage": {"size": "10Gi", "className": "fast"},
        "tiering": {"bucket": "archive", "prefix": "a/b"},
        "listeners": [{"name": "PLAIN", "port": 9092}, {"name": "TLS", "port": 9093}],
    },
)
PLAIN = _manifest("Cluster", "demo", {"storage": {"size": "10Gi"}})
_SMALLEST = _manifest("Cluster", "demo", {})
_LARGE = _manifest("Cluster", "demo", {"storage": {"size": "1Ti"}})


USER = _manifest(
    "User", "alice", {"clusterRef": {"name": "demo"}, "authentication": {"type": "scram-sha-512"}}
)
_ANONYMOUS_USER = _manifest("User", "app", {"clusterRef": {"name": "demo"}})
_SELECTED: Object = {"namespaceSelector": {"matchLabels": {"kafka": "yes"}}}
STORED_INVALID_USER = _manifest(
    "User",
    "alice",
    {
        **USER["spec"],
        "authorization": {
            "type": "simple",
            "acls": [
                {
                    "resource": {"type": "cluster", "name": "demo"},
                    "operations": ["Describe"],
                    "host": "10.0.0.0/8",
                }
            ],
        },
        "quotas": {"controllerMutationRate": 0},
    },
)
"""Earlier versions of the CRD accepted it."""
SUBJECT = "CN=orders,O=Example"


def _acl(**resource: str) -> Change:
    return lambda u: u["spec"].update(
        authorization={"type": "simple", "acls": [{"resource": resource, "operations": ["Read"]}]}
    )


def _acls(count: int = 1, **fields: Any) -> Change:
    one = {"resource": {"type": "topic", "name": "orders"}, "operations": ["Read"], **fields}
    return lambda u: u["spec"].update(authorization={"type": "simple", "acls": [one] * count})


def _single_operation(user: Object) -> None:
    acls = [{"resource": {"type": "topic", "name": "orders"}, "operation": "Read"}]
    user["spec"]["authorization"] = {"type": "simple", "acls": acls}


def _listener(**fields: Any) -> Change:
    return lambda cluster: cluster["spec"]["listeners"][0].update(fields)


def _issuer(**fields: Any) -> Change:
    return _login({"type": "oauth", **fields}, tls={"secretName": "s"})


def _two_audiences(cluster: Object) -> None:
    for listener, more in zip(cluster["spec"]["listeners"], ({}, {"audience": "kafka"}), strict=True):
        listener.update(
            authentication={"type": "oauth", "issuer": "https://x", **more}, tls={"secretName": "s"}
        )


def _by_token(**fields: str) -> Change:
    return lambda u: u["spec"].update(authentication={"type": "oauth"}, **fields)


def _config(**config: str | int) -> Change:
    return lambda t: t["spec"].update(config={key.replace("_", "."): value for key, value in config.items()})


FIVE_OPERATIONS = ["Read", "Write", "Create", "Delete", "Alter"]
ISSUED = {"secretName": "issued", "issuer": "Operator"}
BY_CERTIFICATE = {"type": "tls", "clientCa": {"secretName": "ca"}}


def _login(authentication: Object, **fields: Any) -> Change:
    return lambda c: c["spec"]["listeners"][0].update(authentication=authentication, **fields)


_WITH_PLAIN = {"type": "scram-sha-512", "additionalMechanisms": ["PLAIN"]}
_PASSWORD = {"valueFrom": {"secretKeyRef": {"name": "alice-login", "key": "password"}}}
_BALANCER = {
    "type": "LoadBalancer",
    "serviceAnnotations": {"a.org/internal": "true"},
    "loadBalancerClass": "a.org/lb",
    "loadBalancerSourceRanges": ["10.0.0.0/8", "fd00::/8"],
}
_BALANCED = Case("", CLUSTER, _listener(**_BALANCER)).object()
_ROUTE = {
    "type": "TLSRoute",
    "parentRefs": [{"name": "a"}],
    "bootstrapHost": "a.org",
    "tls": {"secretName": "s"},
}

_AZURE = {
    **PLAIN,
    "spec": {**PLAIN["spec"], "tiering": {"provider": "Azure", "account": "shop", "bucket": "archive"}},
}

CASES = [
    # -- Cluster: broker settings
    Case("no subnets", CLUSTER, _subnets("")),
    Case("subnets", CLUSTER, _subnets("eu-1a=10.0.0.0/19, b = 10.249.255.0/24\nb=2001:db8::/64\n")),
    *(
        Case(f"the subnets {text}", CLUSTER, _subnets(text), "rack_subnets: ")
        for text in ("10.0.0.0/19", "a=10.0.0/19", "a=10.0.256.0/24", "a=10.0.0.0/33", "a=10.0.0.0", "a=10.0.0.0.19")
    ),
    # -- Cluster: versions
    Case("an image", CLUSTER, lambda c: c["spec"].update(image="example.org/strandline:1.2.3")),
    Case("the operator's image", CLUSTER, lambda c: c["spec"].update(upgradePolicy="WithOperator")),
    Case(
        "an image and the operator's",
        CLUSTER,
        lambda c: c["spec"].update(image="example.org/strandline:1.2.3", upgradePolicy="WithOperator"),
        "both select the brokers",
    ),
    # -- User
    Case("user", USER, lambda u: None),
    Case("a supplied password", USER, lambda u: u["spec"]["authentication"].update(password=_PASSWORD)),
    Case(
        "a password for a certificate",
        USER,
        lambda u: u["spec"].update(username=SUBJECT, authentication={"type": "tls", "password": _PASSWORD}),
        "password applies only",
    ),
    Case("user moves", USER, lambda u: u["spec"]["clusterRef"].update(name="x"), "clusterRef is immutable", True),
    Case("user with another name", USER, lambda u: u["spec"].update(username="Alice B."), None, True),
    *(
        Case(f"user called {name}", USER, lambda u, name=name: u["spec"].update(username=name), "username is reserved")
        for name in (SUBJECT, "system:admin", "__broker", "ANONYMOUS", "*")
    ),
    Case(
        "user with a certificate",
        USER,
        lambda u: u["spec"].update(username=SUBJECT, authentication={"type": "tls"}),
    ),
    Case(
        "user with a certificate of nobody",
        USER,
        lambda u: u["spec"].update(authentication={"type": "tls"}),
        "username is the subject of the client's certificate",
    ),
    Case("pods of a ServiceAccount", USER, _by_token(serviceAccountName="orders")),
    Case("pods of another namespace", USER, _by_token(username="system:serviceaccount:shop:orders")),
    Case("a user of another issuer", USER, _by_token(username="alice")),
    Case("tokens of nobody", USER, _by_token(), "needs serviceAccountName"),
    Case("tokens of everybody", USER, _by_token(username="*"), "username is reserved"),
    Case("tokens of the control plane", USER, _by_token(username="system:admin"), "username is reserved"),
    Case("a ServiceAccount with two names", USER, _by_token(serviceAccountName="x", username="y"), "in place of username"),
    Case("an account with a password", USER, lambda u: u["spec"].update(serviceAccountName="x"), "authentication by oauth"),
    Case("single operation", USER, _single_operation),
    Case("operation and operations", USER, _acls(operation="Read"), "do not also set operation"),
    Case("rights on a topic", USER, _acl(type="topic", name="orders", patternType="prefix")),
    Case("rights on the cluster", USER, _acl(type="cluster")),
    *(Case(f"host {host}", USER, _acls(host=host)) for host in ("*", "10.0.255.9", "::1", "2001:DB8::7", "::ffff:1.2.3.4")),
    *(
        Case(f"host {host}", USER, _acls(host=host), "host must be one IP address")
        for host in ("10.0.0.0/8", "10.0.0.256", "10.0.0.01", "10.*", "app.example.org", "fd00::/8", "1.2.3.4:9092")
    ),
    Case("Kafka's name of the cluster", USER, _acl(type="cluster", name="kafka-cluster")),
    Case("a named cluster", USER, _acl(type="cluster", name="demo"), "remove the name"),
    Case("a group with a space", USER, _acl(type="group", name="caf\u00e9 bar")),
    Case("a name with a line break", USER, _acl(type="group", name="orders\n"), "only printable characters"),
    Case("a name of many bytes", USER, _acl(type="group", name="\u4e00" * 200), "at most 512 bytes"),
    Case("500 operations", USER, _acls(100, operations=FIVE_OPERATIONS)),
    Case("600 operations", USER, _acls(100, operations=[*FIVE_OPERATIONS, "All"]), "500 operations"),
    Case("a low mutation rate", USER, lambda u: u["spec"].update(quotas={"controllerMutationRate": 0.5})),
    Case("a whole mutation rate", USER, lambda u: u["spec"].update(quotas={"controllerMutationRate": 5})),
    Case("no mutations", USER, lambda u: u["spec"].update(quotas={"controllerMutationRate": 0}), "must be above 0"),
    Case("rights on no topic", USER, _acl(type="topic"), "name the resource"),
    # -- Topic
    Case("topic", TOPIC, lambda t: None),
    Case("topic renamed", TOPIC, lambda t: t["spec"].update(topicName="other"), "topicName is immutable", True),
    Case("topic names itself", TOPIC, lambda t: t["spec"].update(topicName="orders"), None, True),
    Case("topic loses its name", RENAMED, lambda t: t["spec"].pop("topicName"), "topicName is immutable", True),
    Case("internal topic", TOPIC, lambda t: t["spec"].update(topicName="__consumer_offsets"), "this topic is internal"),
    Case("dot", TOPIC, lambda t: t["spec"].update(topicName="."), "cannot be named '.' or '..'"),
    Case("dots", TOPIC, lambda t: t["spec"].update(topicName=".."), "cannot be named '.' or '..'"),
    Case("three dots", TOPIC, lambda t: t["spec"].update(topicName="...")),
    Case("another cluster", TOPIC, lambda t: t["spec"]["clusterRef"].update(name="x"), "clusterRef is immutable", True),
    Case("fewer partitions", TOPIC, lambda t: t["spec"].update(partitions=2), "partitions cannot be decreased", True),
    Case("default partitions", TOPIC, lambda t: t["spec"].pop("partitions"), "partitions cannot be decreased", True),
    Case("more partitions", TOPIC, lambda t: t["spec"].update(partitions=4), None, True),
    Case("no minimum", TOPIC, _config(min_insync_replicas="0"), "min.insync.replicas"),
    Case("minimum in words", TOPIC, _config(min_insync_replicas="two"), "write a whole number"),
    Case("minimum too high", TOPIC, _one_replica_with_minimum("2"), "is above spec.replicas"),
    Case("minimum with the default factor", TOPIC, _config(min_insync_replicas="2")),
    Case("minimum as high", TOPIC, _one_replica_with_minimum("1")),
    Case("minimum as a number too high", TOPIC, _one_replica_with_minimum(2), "is above spec.replicas"),
    Case("settings as people type them", TOPIC, _config(retention_ms=" 7D ", segment_bytes="64MiB", flush_ms=5)),
    Case("settings as Helm types them", TOPIC, _config(retention_ms="6.048e+08", segment_ms="604800000.0")),
    Case("misspelt setting", TOPIC, _config(retention_sm="5"), "retention.sm (did you mean retention."),
    Case("setting in camel case", TOPIC, _config(retentionMs="5"), "retentionMs (did you mean retention."),
    Case("no time", TOPIC, _config(retention_ms="7x"), "write milliseconds, or a time such as 30s, 12h, 7d or 1h30m"),
    Case("no size", TOPIC, _config(retention_bytes="7d"), "write bytes, or a size such as 64MiB"),
    Case("size too large", TOPIC, _config(segment_bytes="2GiB"), "segment.bytes"),
    Case("size too small", TOPIC, _config(segment_bytes="1MB"), "segment.bytes"),
    Case("no codec", TOPIC, _config(compression_type="GZIP"), "uncompressed, zstd, lz4, snappy, gzip, producer"),
    Case("no policy", TOPIC, _config(cleanup_policy="shrink"), "cleanup.policy"),
    Case("no timestamp type", TOPIC, _config(message_timestamp_type="now"), "CreateTime, LogAppendTime"),
    Case("no ratio", TOPIC, _config(min_cleanable_dirty_ratio="1.1"), "min.cleanable.dirty.ratio"),
    Case("no flag", TOPIC, _config(preallocate="yes"), "true or false"),
    Case("no replicas", TOPIC, _config(leader_replication_throttled_replicas="x"), "throttled.replicas"),
    Case("true without quotes", TOPIC, lambda t: t["spec"].update(config={"preallocate": True}), "spec.config.preallocate"),
    Case("tiered and compacted", TOPIC, _config(remote_storage_enable="TRUE", cleanup_policy="compact,delete")),
    Case("compacted", TOPIC, _config(remote_storage_enable="false", cleanup_policy="compact")),
    # -- Cluster
    Case("cluster", CLUSTER, lambda c: None),
    Case("cluster without a spec", PLAIN, lambda c: c.update(spec={})),
    Case("long name", PLAIN, lambda c: c["metadata"].update(name="d" * 41), "at most 40 letters"),
    Case("name of a Service at its longest", PLAIN, lambda c: c["metadata"].update(name="d" * 40)),
    Case("name with a dot", PLAIN, lambda c: c["metadata"].update(name="demo.one"), "at most 40 letters"),
    Case("name with a digit first", PLAIN, lambda c: c["metadata"].update(name="1demo"), "must begin with a letter"),
    Case(
        "minimum above brokers",
        CLUSTER,
        lambda c: c["spec"].update(config={"min.insync.replicas": "4"}),
        "no topic can have that many copies",
    ),
    Case("default as people type it", CLUSTER, _config(retention_ms="7d", offsets_topic_num_partitions=5)),
    Case("misspelt default", CLUSTER, _config(retention_sm="5"), "retention.sm (did you mean retention."),
    Case("default that is no time", CLUSTER, _config(retention_ms="7x"), "write milliseconds, or a time such as"),
    Case("too many partitions", CLUSTER, _config(offsets_topic_num_partitions=10_001), "offsets.topic.num.partitions"),
    Case("minimum of all brokers", CLUSTER, lambda c: c["spec"].update(config={"min.insync.replicas": "3"})),
    Case("no tiering any more", CLUSTER, lambda c: c["spec"].pop("tiering"), "tiering cannot be removed", True),
    Case("tiering later", PLAIN, lambda c: c["spec"].update(tiering={"bucket": "archive"}), None, True),
    Case("another bucket", CLUSTER, lambda c: c["spec"]["tiering"].update(bucket="other"), "bucket is immutable", True),
    Case("another prefix", CLUSTER, lambda c: c["spec"]["tiering"].update(prefix="c"), "prefix is immutable", True),
    Case("no prefix any more", CLUSTER, lambda c: c["spec"]["tiering"].pop("prefix"), "prefix is immutable", True),
    Case("another provider", CLUSTER, lambda c: c["spec"]["tiering"].update(provider="GCS"), "provider is immutable", True),
    Case("the default provider", CLUSTER, lambda c: c["spec"]["tiering"].update(provider="S3"), None, True),
    Case("Azure later", PLAIN, lambda c: c["spec"].update(tiering=_AZURE["spec"]["tiering"]), None, True),
    Case("Azure without an account", _AZURE, lambda c: c["spec"]["tiering"].pop("account"), "account is required"),
    Case(
        "encryption for Azure",
        _AZURE,
        lambda c: c["spec"]["tiering"].update(encryption={"type": "aws:kms"}),
        "encryption needs provider S3",
    ),
    Case(
        "a KMS key for SSE-S3",
        _AZURE,
        lambda c: c["spec"].update(tiering={"bucket": "records", "encryption": {"type": "AES256", "keyId": "k"}}),
        "AES256 uses no KMS key",
    ),
    Case("an account for S3", _AZURE, lambda c: c["spec"]["tiering"].pop("provider"), "account is required"),
    Case("another account", _AZURE, lambda c: c["spec"]["tiering"].update(account="other"), "account is immutable", True),
    Case(
        "a source without an account",
        CLUSTER,
        lambda c: c["spec"].update(bootstrap={"fromBucket": "Required", "source": {"provider": "Azure"}}),
        "source.account is required",
    ),
    Case("a CA in a Secret", CLUSTER, lambda c: c["spec"]["tiering"].update(caBundle={"secretName": "ca"})),
    Case("a CA in nothing", CLUSTER, lambda c: c["spec"]["tiering"].update(caBundle={}), "name either a Secret"),
    Case(
        "a foreign identity with annotations",
        CLUSTER,
        lambda c: c["spec"].update(serviceAccount={"name": "own", "annotations": {"a": "b"}}),
        "annotations are for the ServiceAccount that the operator creates",
    ),
    Case("smaller volumes", CLUSTER, lambda c: c["spec"]["storage"].update(size="10G"), "cannot shrink", True),
    Case("as large volumes", CLUSTER, lambda c: c["spec"]["storage"].update(size="10240Mi"), None, True),
    Case("the expansion of volumes", CLUSTER, lambda c: c["spec"]["storage"].update(size="1Ti"), None, True),
    Case("another class", CLUSTER, lambda c: c["spec"]["storage"].update(className="x"), "className is immutable", True),
    Case("no class any more", CLUSTER, lambda c: c["spec"]["storage"].pop("className"), "added or removed later", True),
    Case("a class later", PLAIN, lambda c: c["spec"]["storage"].update(className="x"), "added or removed later", True),
    Case("a first storage", _SMALLEST, lambda c: c["spec"].update(storage={"className": "x"}), "added or removed", True),
    Case("no storage any more", CLUSTER, lambda c: c["spec"].pop("storage"), "added or removed later", True),
    Case("below the default size", _SMALLEST, lambda c: c["spec"].update(storage={"size": "5Gi"}), None, True),
    Case("more than the default size", _SMALLEST, lambda c: c["spec"].update(storage={"size": "20Gi"}), None, True),
    Case("back to the default size", _LARGE, lambda c: c["spec"].pop("storage"), "cannot shrink", True),
    Case("one port twice", CLUSTER, lambda c: c["spec"]["listeners"][0].update(port=9093), "have the same port"),
    Case("SHA-256 without TLS", CLUSTER, _login({"type": "scram-sha-512", "additionalMechanisms": ["SCRAM-SHA-256"]})),
    Case("PLAIN with TLS", CLUSTER, _login(_WITH_PLAIN, tls={"secretName": "tls"})),
    Case("PLAIN without TLS", CLUSTER, _login(_WITH_PLAIN), "PLAIN sends the password itself"),
    Case("no passwords", CLUSTER, _login({"type": "none", "additionalMechanisms": []}), "additionalMechanisms applies"),
    Case("login by password", CLUSTER, _login({"type": "scram-sha-512"})),
    Case("no login", CLUSTER, _login({"type": "none"})),
    Case("login by certificate", CLUSTER, _login(BY_CERTIFICATE, tls={"secretName": "s"})),
    Case(
        "certificates without encryption",
        CLUSTER,
        _login({"type": "tls", "clientCa": {"secretName": "ca"}}),
        "needs an encrypted listener",
    ),
    Case("certificates of anybody", CLUSTER, _login({"type": "tls"}, tls={"secretName": "s"}), "the CA that signs"),
    Case(
        "a password and an authority",
        CLUSTER,
        _login({"type": "scram-sha-512", "clientCa": {"secretName": "ca"}}),
        "clientCa applies only to type tls",
    ),
    Case("an issued certificate", CLUSTER, _login(BY_CERTIFICATE, tls=ISSUED)),
    Case("an issuer without a Secret", CLUSTER, _listener(tls={"issuer": "Operator"}), "secretName"),
    Case("an issued Secret's name", CLUSTER, _listener(tls=ISSUED | {"secretName": "a/B"}), "not a valid name"),
    Case("issued for unknown nodes", CLUSTER, _listener(type="NodePort", tls=ISSUED), "set advertisedHost"),
    Case("issued for a node port", CLUSTER, _listener(type="NodePort", tls=ISSUED, advertisedHost="k.example")),
    Case(
        "the operator's CA in a pod",
        CLUSTER,
        lambda c: _listener(tls=ISSUED | {"secretName": f"{c['metadata']['name']}-ca"})(c),
        "whose key brokers must not get",
    ),
    Case(
        "a supplied CA in a pod",
        CLUSTER,
        lambda c: c["spec"].update(
            certificateAuthority={"secretName": "issued"}, listeners=[{"name": "A", "port": 9092, "tls": ISSUED}]
        ),
        "whose key brokers must not get",
    ),
    Case(
        "the operator's CA for clients",
        CLUSTER,
        _login({"type": "tls", "clientCa": {"secretName": "issued"}}, tls=ISSUED),
        "signs no client certificates",
    ),
    Case(
        "a Secret that is issued and provided",
        CLUSTER,
        lambda c: c["spec"].update(listeners=[
            {"name": "A", "port": 9092, "tls": ISSUED}, {"name": "B", "port": 9093, "tls": {"secretName": "issued"}},
        ]),
        "need the same tls.issuer",
    ),
    Case("login by token", CLUSTER, _login({"type": "oauth"}, tls={"secretName": "s"})),
    Case("another issuer", CLUSTER, _login({"type": "oauth", "issuer": "https://x"}, tls={"secretName": "s"})),
    Case("tokens without encryption", CLUSTER, _login({"type": "oauth"}), "an intercepted token can be reused"),
    Case("audience and CA", CLUSTER, _issuer(issuer="https://x", audience="kafka", caBundle={"secretName": "ca"})),
    Case("an audience without an issuer", CLUSTER, _issuer(audience="kafka"), "are for an external issuer"),
    Case("an issuer's CA from nowhere", CLUSTER, _issuer(issuer="https://x", caBundle={}), "with the issuer's CAs"),
    Case("fixed node ports", CLUSTER, _listener(type="NodePort", nodePort=30092, advertisedPort=9092)),
    Case("a node port of another type", CLUSTER, _listener(type="ClusterIP", nodePort=30092), "only to type NodePort"),
    Case("an advertised port alone", CLUSTER, _listener(type="NodePort", advertisedPort=9092), "set nodePort too"),
    Case("a traffic policy", CLUSTER, _listener(type="LoadBalancer", externalTrafficPolicy="Local")),
    Case("an internal policy", CLUSTER, _listener(externalTrafficPolicy="Local"), "NodePort and LoadBalancer"),
    Case("an internal load balancer", CLUSTER, _listener(**_BALANCER)),
    Case("an address as a range", CLUSTER, _listener(**_BALANCER | {"loadBalancerSourceRanges": ["10.0.0.1"]}), "Ranges"),
    Case("annotations of no Service", CLUSTER, _listener(serviceAnnotations={"a": "b"}), "no Services of its own"),
    Case("ranges of node ports", CLUSTER, _listener(**_BALANCER | {"type": "NodePort"}), "only to type LoadBalancer"),
    Case("a new load balancer", CLUSTER, _listener(**_BALANCER), None, True),
    Case("another class", _BALANCED, _listener(loadBalancerClass="b.org/lb"), "cannot change the class", True),
    Case("other ranges", _BALANCED, _listener(loadBalancerSourceRanges=["10.1.0.0/16"]), None, True),
    Case("an internal bootstrap host", CLUSTER, _listener(bootstrapHost="a.org"), "types LoadBalancer and TLSRoute"),
    Case("a gateway", CLUSTER, _listener(**_ROUTE, advertisedHost="b%d.a.org", advertisedPort=9443)),
    Case("a gateway of another type", CLUSTER, _listener(parentRefs=[{"name": "a"}]), "only to type TLSRoute"),
    Case("routes alone", CLUSTER, _listener(type="TLSRoute", advertisedHost="b%d.a.org"), "needs parentRefs"),
    Case("routes without hosts", CLUSTER, _listener(**_ROUTE), "selects a broker by its host name"),
    Case("routes with one host", CLUSTER, _listener(**_ROUTE, advertisedHost="b.a.org"), "DNS name with %d"),
    Case("routes in upper case", CLUSTER, _listener(**_ROUTE, advertisedHost="B%d.a.org"), "lower-case"),
    Case("two audiences", CLUSTER, _two_audiences, "need the same audience"),
    Case("a password and an issuer", CLUSTER, _login({"type": "scram-sha-512", "issuer": "https://x"}), "to type oauth"),
    Case(
        "tokens of two issuers",
        CLUSTER,
        lambda c: [
            one.update(authentication={"type": "oauth", "issuer": f"https://{index}"}, tls={"secretName": "s"})
            for index, one in enumerate(c["spec"]["listeners"][:2])
        ],
        "need the same issuer",
    ),
    Case("listeners in another order", CLUSTER, lambda c: c["spec"]["listeners"].reverse(), None, True),
    Case("tenants", CLUSTER, _tenants({"namespace": "a", "prefix": ""}, {**_SELECTED, "prefix": "t-<namespace>."})),
    Case("a tenant twice", CLUSTER, _tenants({"namespace": "a"}, _SELECTED, {"namespace": "a"}), "only one entry"),
    Case("a tenant without a namespace", CLUSTER, _tenants({"prefix": "a."}), "either namespace or"),
    Case("one prefix for a selector", CLUSTER, _tenants({**_SELECTED, "prefix": "a."}), "its own prefix"),
    Case("a transfer to a selector", CLUSTER, _tenants({**_SELECTED, "transferFrom": ["a"]}), "to one namespace"),
    Case("a Cluster elsewhere", TOPIC, lambda t: t["spec"]["clusterRef"].update(namespace="kafka")),
    Case("a Cluster elsewhere, later", TOPIC, lambda t: t["spec"]["clusterRef"].update(namespace="a"), "immutable", True),
    Case("only a ServiceAccount", _ANONYMOUS_USER, lambda u: u["spec"].update(serviceAccountName="app", access="Tenant")),
    Case("no authentication", _ANONYMOUS_USER, lambda _: None, "set authentication.type"),
    Case("more brokers", CLUSTER, lambda c: c["spec"].update(replicas=5), None, True),
]  # fmt: skip
