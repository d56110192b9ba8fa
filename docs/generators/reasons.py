"""The page of the reasons in a status, generated from the members of `Reason` and their docstrings."""

import ast
import inspect
from collections.abc import Iterable
from enum import StrEnum
from itertools import pairwise
from typing import Final

from docs.generators.markdown import code, page, table

from strandline_broker.problems import Kind
from strandline_cluster.reports.reasons import DEADLINES_S, FindingReason, Progress, Readiness, Reason
from strandline_cluster.reports.risks import RiskReason
from strandline_cluster.validation.quantity import duration_in_words

_INTRODUCTION: Final = """
A resource that is not ready, or needs attention, names a *reason* in its status. Read it with
`kubectl describe clusters.strandline.io,topics.strandline.io`, or with `strandline status` for a local cluster, whose
output the examples show. Every resource sums up its reasons in three conditions:

| condition | meaning if it is True |
|---|---|
| `Ready` | The resource works. Its reason and message may still contain a warning. |
| `Reconciling` | The operator is working, or waits for something that usually ends by itself. |
| `Stalled` | You must correct something, and the message says what. |

Each section gives the usual effect on these conditions and the usual advice. A message may have more specific advice.
[Other conditions](#other-conditions), [stalled restores](../guides/restore.md#if-the-restore-stalls),
[Mirrors](../guides/migration.md#reasons) and [Tables](#tables) have further reasons.
"""
_PROBLEMS: Final = """
A *problem* is a fault that a running broker detects. The operator collects the problems in `status.problems` of the Cluster
and of each affected Topic. No problem fails a pod's readiness probe by itself.

A client's own mistakes are no problem, such as a missing permission, an invalid request, stale metadata or a plain HTTP
probe. Any other error or closed connection becomes a problem after 20 s. `Ready` becomes False only if the broker can
confirm the cause itself, so one faulty client cannot make the Cluster unready. `strandline_request_errors_total` and
`strandline_net_connection_failures_total` count the failures. In Metadata responses, only the errors of whole topics count,
and an automatic topic creation counts once it has taken 10 s.
"""
_FINDINGS: Final = """
If [`TieringReachable` is False](../operations.md#tieringreachable-is-false), its reason can also be `Unavailable` (the
bucket does not respond), `Unusable` (it fails the probe), or the cause of a rejection, such as `AccessDenied`. While it or
`TieringProtected` is False, `Ready` may show its reason too.
"""
_RISKS: Final = """
`status.risks` of a Cluster lists the safeguards that it has given up. A risk is a choice, so it affects no condition.
`strandline status` prints the list too, and needs DescribeConfigs on the cluster for that.
"""
_TABLES: Final = """
A Table also has the reasons of its writer's [stalls and waits](../guides/iceberg.md#if-the-writer-stalls), and these:

| reason | `Ready` | meaning and remedy |
|---|---|---|
| `Starting` | False | The writer has not compared the table with the topic yet. |
| `Lagging` | False | Records wait, but nothing was committed for two commit intervals plus a minute. Read the log. |
| `ExtraMissing` | False | The image lacks the extra `iceberg`. Set `tables.image` to that of `make image-iceberg`. |
| `TransactionOpen` | True | A transaction has blocked a partition in `status.writer.openTransactions` for over a minute. |
| `WriterWarning` | True | Something failed that does not stop the writer, such as the commit of its group's offsets. |
| `RowErrors` | True | A commit of the last two hours had partial or failed rows. |
| `ColumnWarning` | True | A column has another name than its field, or a type that Spark rejects. |
| `SnapshotGap` | True | The table's history has a gap. **Do not expire snapshots with Iceberg before 1.10.** |
| `LongHistory` | True | A tag, a branch or a retention policy keeps over 300 snapshots. Remove or shorten it. |

For `Lagging`, also look for an open transaction. `ColumnWarning` reports a renamed field while the table has the columns of
both names. `SnapshotGap` is a gap that the writer may not repair.
"""
_READINESS: Final = {
    Readiness.FALSE: "`Ready` is False",
    Readiness.UNKNOWN: "`Ready` is Unknown",
    Readiness.MENTIONED: "`Ready` stays True and names this reason",
    Readiness.TRUE: "`Ready` stays True",
}
_PROGRESS: Final = {
    Progress.RECONCILING: ", and `Reconciling` is True.",
    Progress.STALLED: ", and `Stalled` is True.",
    Progress.NEITHER: ".",
}


def meanings(catalogue: type[StrEnum]) -> dict[str, str]:
    """Return the docstring of each member by its value. Raises ValueError if a member has none."""
    (definition,) = ast.parse(inspect.getsource(catalogue)).body
    docstrings: dict[str, str] = {}
    for statement, following in pairwise(ast.iter_child_nodes(definition)):
        match statement, following:
            case ast.Assign(targets=[ast.Name(id=name)]), ast.Expr(value=ast.Constant(value=str(text))):
                # Source files cite pages by their path in the repository.
                docstrings[name] = inspect.cleandoc(text).replace("](docs/", "](../")
            case _:
                pass
    if missing := [member.name for member in catalogue if not docstrings.get(member.name)]:
        raise ValueError(f"add a docstring with the meaning below {catalogue.__name__}.{', '.join(missing)}")
    return {member.value: docstrings[member.name] for member in catalogue}


def _effect(reason: Reason) -> str:
    text = _READINESS[reason.effect.readiness] + _PROGRESS[reason.effect.progress]
    if reason in DEADLINES_S and not reason.effect.is_stalled:
        text += f" `Stalled` becomes True after {duration_in_words(DEADLINES_S[reason] * 1000)}."
    return text


def _sections(reasons: Iterable[Reason]) -> str:
    meaning = meanings(Reason)
    blocks: list[str] = []
    for reason in sorted(reasons):
        advice = f"\n- **Advice:** {reason.advice}" if reason.advice else ""
        blocks += [f"### {reason}", meaning[reason], f"- **Usual effect:** {_effect(reason)}{advice}"]
    return "\n\n".join(blocks)


def pages() -> dict[str, str]:
    """Return the page by its name. Raises ValueError if a reason has no meaning, or a broker's problem no reason."""
    of_brokers = {Reason(kind) for kind in Kind}
    risks = [(code(risk), meaning) for risk, meaning in meanings(RiskReason).items()]
    findings = [(code(reason), meaning) for reason, meaning in meanings(FindingReason).items()]
    return {
        "reasons.md": page(
            "Reasons in a status",
            "cluster/strandline_cluster/reports/reasons.py",
            _INTRODUCTION,
            "## Reasons that the operator reports",
            _sections(set(Reason) - of_brokers),
            "## Problems that brokers report",
            _PROBLEMS,
            _sections(of_brokers),
            "## Other conditions",
            table(("reason", "meaning"), findings),
            _FINDINGS,
            "## Risks",
            _RISKS,
            table(("reason", "meaning"), risks),
            "## Tables",
            _TABLES,
        )
    }
