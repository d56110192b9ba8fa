"""Brokers report the expiry of the certificates that they use."""

import asyncio
import ssl
from datetime import UTC, datetime, timedelta

import pytest

from strandline_broker.net.tls import LoadedFiles, ReloadingContext, TlsConfig
from strandline_broker.problems import Problems
from strandline_broker.server.certificate_watch import CertificateWatch, Use
from strandline_operator.kubernetes.authority import Authority, alternative_name, create_authority

START, DAY = datetime(2030, 1, 1, tzinfo=UTC), timedelta(days=1)
EXPIRING, EXPIRED = ["CertificateExpiring"], ["CertificateExpired"]


def issued(days):
    return Authority.load(create_authority(START), START).issue([alternative_name("a")], START, days * DAY)


def authorities(*lifetimes_days):
    return b"".join(create_authority(START, days * DAY)["ca.crt"] for days in lifetimes_days)


class Watched:
    def __init__(self, files, ca_paths=()):
        self.files, self.now_ms = files, 0
        self.problems = Problems(lambda: self.now_ms)
        self.watch = CertificateWatch(
            lambda: {"TLS": self.files}, dict(ca_paths), self.problems, lambda: self.now_ms
        )

    def reasons_on(self, day):
        self.now_ms = int((START + day * DAY).timestamp() * 1000)
        asyncio.run(self.watch.check())
        return [problem.kind for problem in self.problems]


@pytest.mark.parametrize(
    ("days", "quiet", "warned"), [(365, 334, 335), (90, 80, 81), (1, 0.8, 0.9), (3650, 3559, 3560)]
)
def test_a_warning_precedes_the_expiry_of_a_certificate_or_its_ca(days, quiet, warned):
    watched = Watched(LoadedFiles(issued(days)["tls.crt"], b""))
    assert [watched.reasons_on(day) for day in (quiet, warned, days)] == [[], EXPIRING, EXPIRED]
    assert watched.watch.expiries_s == {("server", "TLS"): (START + days * DAY).timestamp()}


def test_only_a_renewal_that_loads_ends_the_problem(tmp_path):
    for name, content in issued(1).items():
        (tmp_path / name).write_bytes(content)
    context = ReloadingContext(TlsConfig(str(tmp_path / "tls.crt"), str(tmp_path / "tls.key")))
    renewed = issued(365)
    (tmp_path / "tls.crt").write_bytes(renewed["tls.crt"] + b"\n" * 50)
    with pytest.raises(ssl.SSLError):
        context.check()
    watched = Watched(context.files)
    assert watched.reasons_on(2) == EXPIRED
    assert "in the chain of listener TLS expired at 2030-01-02T00:00:00" in next(iter(watched.problems)).cause
    (tmp_path / "tls.key").write_bytes(renewed["tls.key"])
    assert context.check()
    watched.files = context.files
    assert watched.reasons_on(2) == []


def test_a_listener_fails_only_when_its_last_client_ca_has_expired():
    watched = Watched(LoadedFiles(issued(365)["tls.crt"], authorities(100, 10)))
    assert [watched.reasons_on(day) for day in (8, 9, 11, 100)] == [[], EXPIRING, EXPIRING, EXPIRED]


@pytest.mark.parametrize("use", [Use.BUCKET_CA, Use.TOKEN_ISSUER_CA])
def test_other_ca_files_are_watched(tmp_path, use):
    path = tmp_path / "ca.crt"
    watched = Watched(LoadedFiles(issued(365)["tls.crt"], b""), {use: str(path)})
    path.write_bytes(authorities(10))
    assert watched.reasons_on(9) == EXPIRING
    path.write_bytes(authorities(*range(1, 30)))  # a collection of public roots
    assert watched.reasons_on(9) == []
    path.write_bytes(b"text")
    watched.reasons_on(9)
    assert (use, "") not in watched.watch.expiries_s
