"""Lookups stay limited while DNS hangs, and the broker reports the names that keep failing."""

import asyncio
import contextlib
import socket

import pytest
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.monitoring.problem_report import problem_report
from strandline_broker.problems import MAX_SUBJECTS, Problems
from strandline_broker.server.dns_watch import CHECK_INTERVAL_S, DnsWatch
from strandline_cluster.network import name_lookups
from strandline_cluster.network.name_lookups import FORGET_AFTER_S, MAX_LOOKUPS_PER_QUERY, NameLookups
from strandline_cluster.views.cache import ClusterCache
from strandline_operator.controller.status.health import parse_report

pytestmark = run_with(run_with_virtual_threads)


SERVICE = "demo-brokers.shop.svc.cluster.local"
BUCKET = "bucket.invalid"


class Site:
    """A broker's lookups, with a DNS server that can hang or return errors."""

    def __init__(self, monkeypatch, own_host=f"demo-broker-0.{SERVICE}"):
        self.is_hanging = False
        self.errors = {}
        self.hung_threads = []
        self.lookups = NameLookups(self._start_thread)
        self._problems = Problems(lambda: 0)
        self._watch = DnsWatch(self.lookups, self._problems, own_host)
        monkeypatch.setattr(socket, "getaddrinfo", self._resolve)

    def _start_thread(self, work):
        if self.is_hanging:
            self.hung_threads.append(work)
        else:
            work()

    def _resolve(self, host, *_):
        if host in self.errors:
            raise socket.gaierror(self.errors[host], "failed")
        return [host]

    def recover(self):
        self.is_hanging = False
        while self.hung_threads:
            self.hung_threads.pop()()

    async def resolves(self, host):
        with contextlib.suppress(OSError):
            return await asyncio.wait_for(self.lookups.getaddrinfo(host, 443), 2) == [host]
        return False

    async def causes_after(self, checks, *used_hosts):
        for _ in range(checks):
            await asyncio.sleep(CHECK_INTERVAL_S)
            await asyncio.gather(*map(self.resolves, used_hosts))
            await self._watch.check()
        return [problem.cause for problem in self._problems]

    def report(self):
        return problem_report(0, self._problems, ClusterCache("demo"), 0) | {"moves": []}


async def test_retries_share_their_threads_and_addresses_need_none(monkeypatch):
    site = Site(monkeypatch)
    site.is_hanging = True
    first_caller = asyncio.create_task(site.lookups.getaddrinfo(BUCKET, 443))
    assert not any([await site.resolves(BUCKET) for _ in range(20)])
    assert len(site.hung_threads) == MAX_LOOKUPS_PER_QUERY
    monkeypatch.setattr(name_lookups, "MAX_LOOKUPS", MAX_LOOKUPS_PER_QUERY)
    with pytest.raises(socket.gaierror, match="DNS has not responded"):
        await site.lookups.getaddrinfo("other.invalid", 443)
    assert await site.resolves("127.0.0.1")
    assert await site.resolves("::1")
    site.recover()
    assert await first_caller == [BUCKET]


async def test_one_lost_packet_delays_no_retry_and_is_not_reported(monkeypatch):
    site = Site(monkeypatch)
    site.is_hanging = True
    assert not await site.resolves(BUCKET)
    site.is_hanging = False
    assert await site.resolves(BUCKET)
    assert await site.causes_after(5) == []


async def test_a_broker_that_opens_no_connection_reports_a_hung_server_until_it_recovers(monkeypatch):
    site = Site(monkeypatch)
    site.is_hanging = True
    assert await site.causes_after(2) == []
    for checks in (1, 30):
        assert await site.causes_after(checks) == [f"DNS does not respond to lookups of {SERVICE}"]
    site.recover()
    assert await site.causes_after(1) == []


async def test_a_failing_name_is_reported_while_the_broker_uses_it(monkeypatch):
    site = Site(monkeypatch, own_host="localhost")
    site.errors[BUCKET] = socket.EAI_AGAIN
    assert await site.causes_after(4, BUCKET) == [f"DNS does not respond to lookups of {BUCKET}"]
    await asyncio.sleep(FORGET_AFTER_S)
    assert await site.causes_after(1, BUCKET) == []
    assert await site.causes_after(3) == []


async def test_a_name_that_does_not_exist_and_a_deleted_pod_do_not_blame_dns(monkeypatch):
    site = Site(monkeypatch)
    site.errors = {BUCKET: socket.EAI_NONAME, f"demo-broker-1.{SERVICE}": socket.EAI_AGAIN}
    assert await site.causes_after(5, *site.errors) == []


async def test_the_operator_finds_the_service_among_many_failing_names(monkeypatch):
    site = Site(monkeypatch)
    hosts = [f"{number}.{BUCKET}" for number in range(MAX_SUBJECTS + 1)]
    site.errors = dict.fromkeys([*hosts, SERVICE], socket.EAI_AGAIN)
    await site.causes_after(4, *hosts)
    (problem,) = parse_report(0, site.report()).problems
    assert len(problem.subjects) == MAX_SUBJECTS
    assert SERVICE in problem.subjects
