"""A broker that becomes the writer again has forgotten the setbacks of its earlier term."""

from tests.harness.points.cluster import source

from strandline_broker.backup.writer.point_schedule import MAX_SETBACKS


async def test_setbacks_do_not_outlive_the_role(tmp_path, monkeypatch):
    async with source(tmp_path) as cluster:
        terms = cluster.writer.cuts.terms
        former = terms.current()
        former.points.note_begun(terms.facts())
        for _ in range(MAX_SETBACKS):
            former.points.note_setback("offline", terms.facts())
        former.points.request()
        assert not former.points.next_step(terms.facts()).keeps_coverage

        monkeypatch.setattr(terms, "_epoch", lambda: former.epoch + 2)
        terms.current().points.request()
        assert terms.current().points.next_step(terms.facts()).keeps_coverage
