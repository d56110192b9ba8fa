"""`strandline dev` warns when a restart omits a broker setting that protects data."""

from strandline_cli.dev.settings import omitted_settings
from strandline_cli.store.layout import DataDir


def test_only_an_omitted_protective_setting_is_reported(tmp_path):
    layout = DataDir(tmp_path)
    assert omitted_settings(layout, ["authorizer.class.name=simple", "num.partitions=3"]) == []
    assert omitted_settings(layout, ["authorizer_class_name=simple"]) == []
    (warning,) = omitted_settings(layout, [])
    assert "ACLs are not enforced" in warning


def test_omitted_client_certificates_are_reported(tmp_path):
    layout = DataDir(tmp_path)
    omitted_settings(layout, ["ssl.client.auth=required"])
    (warning,) = omitted_settings(layout, [])
    assert "clients need no certificate" in warning
