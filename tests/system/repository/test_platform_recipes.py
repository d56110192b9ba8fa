"""Documented commands, examples and workflows meet the demands of platforms on which no test runs."""

import json
import os
import re
import shlex
import subprocess
from datetime import UTC, datetime

import botocore.session
import pytest
import yaml
from botocore.validate import validate_parameters
from cryptography import x509
from e2e import documented
from tests.harness.manual.pages import ROOT, code_blocks, commands

from strandline_operator.kubernetes.authority import Authority

PAGES = [str(page.relative_to(ROOT)) for page in (ROOT / "README.md", *ROOT.glob("docs/**/*.md"))]
WITHOUT_EXTENSIONS = "[req]\ndistinguished_name = names\n[names]\n"
# As on macOS, and as on Debian. With the second, `-addext` would repeat an extension in some versions of openssl.
OPENSSL_CONFIGS = (
    WITHOUT_EXTENSIONS,
    "[req]\ndistinguished_name = names\nx509_extensions = ca\n[names]\n[ca]\nbasicConstraints = critical,CA:true\n",
)


def read(name):
    return (ROOT / name).read_text(encoding="utf-8")


def test_velero_restores_no_pod_that_would_wait_for_a_copy_of_its_volume():
    assert documented.kinds_excluded_from_velero_restore() >= {"persistentvolumeclaims", "pods"}


@pytest.mark.parametrize("config", OPENSSL_CONFIGS, ids=["macos", "debian"])
def test_every_documented_ca_is_valid_with_any_configuration_of_openssl(config, tmp_path):
    (tmp_path / "machine.cnf").write_text(config)
    environment = os.environ | {"OPENSSL_CONF": str(tmp_path / "machine.cnf")}
    lines = [command.line for page in PAGES for command in commands(page) if "openssl req" in command.line]
    assert len(lines) == sum(read(page).count("openssl req") for page in PAGES) > 0
    for line in lines:
        subprocess.run(["bash", "-c", line], cwd=tmp_path, env=environment, check=True, capture_output=True)
        files = {f"tls.{kind}": (tmp_path / f"new.{kind}").read_bytes() for kind in ("crt", "key")}
        (certificate,) = Authority.load(files, datetime.now(UTC)).chain
        # Strict verification, which is Python's default, needs these extensions.
        assert certificate.extensions.get_extension_for_class(x509.BasicConstraints).critical
        assert certificate.extensions.get_extension_for_class(x509.KeyUsage).value.key_cert_sign
        assert certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)


def test_every_ca_of_cert_manager_lasts_for_years_and_keeps_its_key():
    texts = [path.read_text() for path in ROOT.glob("manifests/**/*.yaml")]
    texts += [block for page in PAGES for block in code_blocks(page, "yaml")]
    specs = [obj["spec"] for text in texts if "isCA" in text for obj in yaml.safe_load_all(text)]
    authorities = [spec for spec in specs if spec.get("isCA")]
    assert len(authorities) >= 2
    for spec in authorities:
        assert int(spec["duration"].removesuffix("h")) >= 5 * 365 * 24
        assert spec["privateKey"]["rotationPolicy"] == "Never"


def test_the_request_for_bucket_keys_fits_the_api_of_s3():
    blocks = code_blocks("docs/guides/platforms.md", "console")
    (block,) = [block for block in blocks if "put-bucket-encryption" in block]
    configuration = json.loads(shlex.split(block)[-1])
    operation = botocore.session.get_session().get_service_model("s3").operation_model("PutBucketEncryption")
    request = {"Bucket": "events", "ServerSideEncryptionConfiguration": configuration}
    validate_parameters(request, operation.input_shape)
    assert [rule["BucketKeyEnabled"] for rule in configuration["Rules"]] == [True]


@pytest.mark.parametrize("platform", ["", "linux/amd64"])
def test_every_image_is_built_for_the_chosen_platform(platform):
    command = ["make", "--dry-run", "image", f"PLATFORM={platform}"]
    output = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout
    builds = re.findall(r"^docker build .*", output, re.MULTILINE)
    assert builds
    for build in builds:
        assert re.findall(r"--platform (\S+)", build) == platform.split()


def test_a_runner_with_strace_may_attach_it_to_a_broker():
    steps = yaml.safe_load(read(".github/actions/tools/action.yaml"))["runs"]["steps"]
    (script,) = [step["run"] for step in steps if "strace" in step.get("run", "")]
    assert "\nsudo sysctl --write kernel.yama.ptrace_scope=0\n" in script


def test_the_setting_for_workflows_that_open_pull_requests_is_documented():
    assert "create-pull-request" in read(".github/workflows/lock.yaml")
    assert "Allow GitHub Actions to create and approve pull requests" in read("CONTRIBUTING.md")


def test_no_end_to_end_test_reaches_a_broker_through_the_pod_proxy():
    """kind enforces NetworkPolicies, which need not admit the API server."""
    offenders = [path.name for path in ROOT.glob("e2e/**/*.py") if "10092/proxy" in path.read_text()]
    assert offenders == [], "use Kube.get_from_broker"
