"""Validates the broker settings that a user has chosen in a Cluster's `spec.brokerConfig`.

A setting may have its name from `docs/reference/broker-settings.md`, or Kafka's name. It is rejected in three cases:

- The broker rejects the name or the value, or would reject the tails' interval together with that of restore points.
- The Cluster has a dedicated field for it (`CLUSTER_FIELDS`). For example, listeners belong in `spec.listeners`.
- The operator manages it (`OPERATOR_SETTINGS`), as it does the data directory and the paths of mounted Secrets.

A rejected setting could stop the brokers from starting, so it is left out of their configuration, and a condition of
the Cluster reports it. The other settings still apply.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from strandline_broker.config.broker import TieringConfig, parse_setting

TAIL_INTERVAL: Final = "tiering_tail_interval_ms"
CLUSTER_FIELDS: Final = {
    "flush": "spec.flush",
    "listeners": "spec.listeners",
    "advertised_listeners": "spec.listeners",
    "listener_security_protocol_map": "spec.listeners",
    "authorizer_class_name": "spec.authorization",
    "super_users": "spec.authorization",
    "allow_everyone_if_no_acl_found": "spec.authorization",
    "auto_create_topics_enable": 'auto.create.topics.enable in "spec.config"',
    "rack": "spec.rack",
    "tiering_bucket": "spec.tiering",
    "tiering_endpoint_url": "spec.tiering",
    "tiering_region": "spec.tiering",
    "tiering_encryption_type": "spec.tiering",
    "tiering_encryption_key_id": "spec.tiering",
    "tiering_path_style": "spec.tiering",
}
"""The settings that have a dedicated field in the Cluster, each with the field that the user should set instead."""
# All settings that `spec.brokerConfig` may not set.
OPERATOR_SETTINGS: Final = frozenset(CLUSTER_FIELDS) | {
    "broker_id",
    "cluster_id",
    "cluster_name",
    "data_dir",
    "http_host",
    "http_port",
    "inter_broker_listener_name",
    "inter_broker_token_file",
    "namespace",
    "node",
    "placement_file",
    "placement_wait_ms",
    "pod_address",
    "sasl_enabled_mechanisms",
    "sasl_oauthbearer_ca_file",
    "sasl_oauthbearer_expected_audience",
    "sasl_oauthbearer_expected_issuer",
    "sasl_users_directory",
    "sasl_users_file",
    "shutdown_timeout_ms",
    "ssl_certificate_file",
    "ssl_client_auth",
    "ssl_client_ca_file",
    "ssl_key_file",
    "store",
    "termination_message_file",
    "tiering_ca_file",
    "tiering_credentials_directory",
}


class ChosenSettings(NamedTuple):
    """The accepted settings, and a message for each rejected setting."""

    settings: dict[str, Any]
    """The parsed values, under the broker's own names even if the user wrote Kafka's."""
    problems: tuple[str, ...]

    @property
    def has_tails(self) -> bool:
        """Whether brokers with a bucket store tails."""
        return _tail_settings(self.settings).tail_interval_ms > 0


def chosen_settings(spec: Mapping[str, Any]) -> ChosenSettings:
    """Split `spec.brokerConfig` into the settings to pass to the brokers and the problems to report."""
    settings: dict[str, Any] = {}
    problems = []
    for name, value in (spec.get("brokerConfig") or {}).items():
        try:
            # The result is a mapping with exactly one entry, whose key is the broker's own name for the setting.
            ((key, parsed),) = parse_setting(name, value).items()
        except ValueError as error:
            problems.append(str(error))
            continue
        if key in CLUSTER_FIELDS:
            problems.append(f"{name}: set {CLUSTER_FIELDS[key]} instead")
        elif key in OPERATOR_SETTINGS:
            problems.append(f"{name}: the operator manages this setting; remove it")
        else:
            settings[key] = parsed
    try:
        _tail_settings(settings).check_tiering()
    except ValueError as error:
        problems.append(str(error))
        del settings[TAIL_INTERVAL]
    return ChosenSettings(settings, tuple(problems))


def _tail_settings(settings: Mapping[str, Any]) -> TieringConfig:
    """Return a configuration with only the two settings that decide about tails."""
    names = (TAIL_INTERVAL, "tiering_restore_point_interval_ms")
    return TieringConfig(**{name: settings[name] for name in names if name in settings})
