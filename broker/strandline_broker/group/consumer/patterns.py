"""Finds the topics that match the regular expressions (*patterns*) to which a consumer group's members subscribe.

Matching every pattern against every topic is too slow for a heartbeat, so it happens in the background. This is called
*resolving*, and its results are stored in the group's records:

1. A heartbeat with a new pattern calls `validate`, which rejects invalid and overly costly patterns.
2. Every heartbeat calls `refresh_if_outdated`, which starts to resolve all patterns of the group if that is needed.
3. The `RESOLVE` timer calls `continue_resolving` until the work is done. Each call runs one step of a few milliseconds.
4. The last step stores the results. If they have changed, it increases the group epoch, which leads to a new assignment.

The results have only topics that ACLs allow the sender of the heartbeat in item 2 to describe.

Patterns have RE2 syntax, as in Kafka, and must match the whole name. They come from clients, so their cost matters. RE2
matches in linear time, whereas Python's `re` can take minutes for one name. Compiling cannot be split into steps, so
`validate` limits the constructs that make it slow.

Source: Kafka 4.2, `GroupMetadataManager.maybeUpdateRegularExpressions`, `handleRegularExpressionsResult`.
"""

import re
from collections.abc import Callable
from functools import partial
from typing import Any

from strandline_broker.group.consumer.group import ConsumerGroup, Resolution
from strandline_broker.group.consumer.records import Resolved
from strandline_broker.group.modern.group import Part
from strandline_broker.group.modern.steps import Computation, compute_step
from strandline_broker.group.outbox import Outbox
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

#: The kind of the timer that runs the next step. Its key is (kind, group id).
RESOLVE = "resolve"

#: A group's patterns are resolved at most this often.
MIN_REFRESH_INTERVAL_MS = 10_000
#: Limit on the memory of one compiled pattern.
_MAX_PATTERN_MEMORY_BYTES = 1 << 20
#: The most classes such as `\pL` in one pattern. RE2 expands each to hundreds of ranges before it applies its memory limit.
MAX_UNICODE_CLASSES = 16
#: The most groups and repetitions in one pattern once counts such as `x{2,9}` are written out. RE2 expands those first too,
#: and its compile time is quadratic in the number of optional parts.
MAX_EXPANDED_PARTS = 4_000
#: Finds the syntax elements of a pattern that `_count_expanded_parts` needs: parentheses (open, close), the repetitions ?,
#: * and + (once), and counted repetitions (low, high). Escapes and character classes are matched only so that a parenthesis
#: or a brace inside them is not taken for syntax.
_PATTERN_TOKEN = re.compile(
    r"""
      (?P<empty> \\Q\\E | \(\?[a-zA-Z-]*\) )                        # a repetition after these applies to what precedes them
    | \\Q.*?(?:\\E|\Z) | \\x\{[0-9a-fA-F]*\} | \\.                 # escapes
    | \[ \^? \]? (?: \[:\^?[a-z]+:\] | \\. | [^\]] )* \]?          # a character class
    | (?P<open> \(\?? ) | (?P<close> \) ) | (?P<once> [?*+]\?? )
    | \{ (?P<low> [0-9]{1,9} ) (?: , (?P<high> [0-9]{0,9} ) )? \} \??
    """,
    re.VERBOSE | re.DOTALL,
)
# The estimated cost of matching one name, of checking its ACLs, and of compiling one pattern. One unit is about a
# microsecond (see `modern.steps`).
_MATCH_WORK = 4
_AUTHORIZE_WORK = 5
_COMPILE_WORK = 50


def validate(pattern: str) -> None:
    """Raise KafkaError(INVALID_REGULAR_EXPRESSION) if a member's pattern is invalid or too costly to compile."""
    if pattern.count(r"\p") + pattern.count(r"\P") > MAX_UNICODE_CLASSES:
        raise _invalid(
            pattern,
            f"it has more than {MAX_UNICODE_CLASSES} Unicode classes; topic names need only classes like [a-z]",
        )
    if _count_expanded_parts(pattern) > MAX_EXPANDED_PARTS:
        raise _invalid(
            pattern,
            f"it expands to more than {MAX_EXPANDED_PARTS} groups and repetitions; use * or + instead of counts",
        )
    compile_pattern(pattern)


def _count_expanded_parts(pattern: str) -> int:
    """Count the groups and repetitions after `x{n,m}` has become m copies of `x`. Stop soon after the limit.

    For example, `(ab){3}` has 6 parts: three copies of the group, and one repetition for each copy.
    """
    total = 0
    # For each group that is still open, the total before its opening parenthesis.
    totals_before_groups: list[int] = []
    # The parts of the expression that ends at `operand_end`. A repetition at that position copies them.
    operand_parts = 0
    operand_end = 0
    for token in _PATTERN_TOKEN.finditer(pattern):
        if token.start() != operand_end:
            operand_parts = 0  # literal characters precede the token
        operand_end = token.end()
        if token["open"]:
            totals_before_groups.append(total)
            total += 1
            operand_parts = 0
        elif token["close"] and totals_before_groups:
            operand_parts = total - totals_before_groups.pop()
        elif token["once"] or token["low"]:
            # The operand is already in the total once. Replace it with its copies, each of which adds one repetition.
            copies = max(int(token["low"] or 1), int(token["high"] or 1))
            expanded_parts = copies * (operand_parts + 1)
            total += expanded_parts - operand_parts
            operand_parts = expanded_parts
        elif not token["empty"]:
            operand_parts = 0
        if total > MAX_EXPANDED_PARTS:
            break
    return total


def compile_pattern(pattern: str) -> Any:
    """Compile a pattern. Raises KafkaError(INVALID_REGULAR_EXPRESSION)."""
    import re2  # only brokers with such members load the library

    options = re2.Options()
    options.max_mem = _MAX_PATTERN_MEMORY_BYTES
    options.log_errors = False
    options.never_capture = True
    try:
        return re2.compile(pattern.encode(), options)
    except re2.error as error:
        reason = error.args[0].decode(errors="replace") if isinstance(error.args[0], bytes) else error.args[0]
        raise _invalid(pattern, reason) from error


def _invalid(pattern: str, reason: str) -> KafkaError:
    return KafkaError(
        ErrorCode.INVALID_REGULAR_EXPRESSION,
        f"SubscribedTopicRegex `{pattern[:1000]}` is not a valid regular expression: {reason[:1000]}.",
    )


def drop_if_unused(group: ConsumerGroup, pattern: str, out: Outbox) -> None:
    """Delete the result for a pattern that no member uses any longer."""
    if pattern in group.resolved and pattern not in group.patterns:
        group.write(Part.PATTERN, pattern, None, out)


def refresh_if_outdated(group: ConsumerGroup, may_describe: Callable[[str], bool], out: Outbox) -> None:
    """Start to resolve the group's patterns if one is new, topics or ACLs have changed, or the results are old.

    Nothing starts while a computation is running, or within `MIN_REFRESH_INTERVAL_MS` of the last one. A later heartbeat
    then tries again. `may_describe` tells whether the sender of this heartbeat may see a topic.
    """
    if not group.patterns or group.resolving is not None:
        return
    last = _last_resolution(group)
    if last is not None:
        # The timestamp may come from a previous coordinator whose clock was ahead. A negative age would block the refresh.
        age_ms = abs(out.now_ms - last.timestamp_ms)
        is_current = (
            group.patterns.keys() == last.patterns
            and last.version == group.cluster.pattern_version
            and age_ms <= out.config.consumer_regex_refresh_interval_ms
        )
        if is_current or age_ms <= MIN_REFRESH_INTERVAL_MS:
            return
    group.resolving = _resolve(group, may_describe, out.now_ms)
    out.arm((RESOLVE, group.group_id), 0)


def _last_resolution(group: ConsumerGroup) -> Resolution | None:
    """Return the group's last resolution, even if its results were too large to store, or None if it has none."""
    if group.oversized_result is not None:
        return group.oversized_result
    if group.resolved:
        return _resolution_of(group.resolved)
    return None


def _resolution_of(results: dict[str, Resolved]) -> Resolution:
    # The patterns are resolved together, so any one result has the version and the time of all.
    result = next(iter(results.values()))
    return Resolution(frozenset(results), result.version, result.timestamp_ms)


def continue_resolving(group: ConsumerGroup, out: Outbox) -> None:
    """Run the next step, and store the results after the last one. The `RESOLVE` timer calls this."""
    computation = group.resolving
    # Detach the computation while it runs. If it raises an exception, a later heartbeat can then start a new one.
    group.resolving = None
    if computation is None:
        return
    results = compute_step(computation)
    if results is None:
        group.resolving = computation
        out.arm((RESOLVE, group.group_id), 0)
        return
    group.oversized_result = None
    out.when_failed(partial(_remember_if_oversized, group, results))
    needs_new_epoch = may_strand_partitions(group)
    for pattern, resolved in results.items():
        if pattern not in group.patterns:
            continue  # no member uses the pattern any longer
        previous = group.resolved.get(pattern)
        previous_topics: frozenset[str] = frozenset() if previous is None else previous.topics
        if resolved.topics != previous_topics:
            needs_new_epoch = True
        group.write(Part.PATTERN, pattern, resolved, out)
    # The same names may match as before, but a topic may have been recreated or have gained partitions.
    if not needs_new_epoch:
        needs_new_epoch = group.cluster.hash_of(group.subscribed_topics) != group.metadata_hash
    group.update_epoch(out, bump=needs_new_epoch)


def may_strand_partitions(group: ConsumerGroup) -> bool:
    """Whether partitions may be left without a consumer unless the group epoch increases when the patterns are resolved.

    Suppose that a member changes its pattern from "orders-.*" to one that matches nothing. The member gives up the orders
    topics at once, but the target assignment still reserves their partitions for it. The result for the new pattern is
    empty, which does not look like a change. Other subscribers of those topics would then never get the partitions.

    So this returns True if a member with an unresolved pattern may have a topic in its target that it does not name.
    """
    if not group.has_unresolved_pattern:
        return False
    if group.epoch > group.assignment_epoch:
        # A new target is due anyway. If its computation is already running, it may use the previous pattern. If it has not
        # started, it will use the new one.
        return group.target_update is not None
    for member_id, member in group.members.items():
        if member.pattern and member.pattern not in group.resolved:
            topics = map(group.cluster.by_id.get, group.targets.get(member_id, ()))
            if any(topic is not None and topic.name not in member.topic_names for topic in topics):
                return True
    return False


def _remember_if_oversized(
    group: ConsumerGroup, results: dict[str, Resolved], error: ErrorCode, out: Outbox
) -> None:
    """Treat results that do not fit into one batch as current, so that the next heartbeat does not compute them again."""
    if error is ErrorCode.UNKNOWN_SERVER_ERROR:  # `response_error` maps MESSAGE_TOO_LARGE to this
        group.oversized_result = _resolution_of(results)
        out.note(
            f"group {quoted(group.group_id)}: its regular expressions match more topics than fit into one batch, so the "
            "previous matches stay in effect; use narrower expressions"
        )


def _resolve(
    group: ConsumerGroup, may_describe: Callable[[str], bool], now_ms: int
) -> Computation[dict[str, Resolved]]:
    """Match all patterns of the group against all topics, and return the results by pattern.

    This generator yields the cost of its work, so that `compute_step` can pause it. Topics and members may change during a
    pause, so it iterates over copies of the names and the patterns.
    """
    version, names = group.cluster.pattern_version, list(group.cluster.by_name)
    results = {}
    for pattern in list(group.patterns):
        compiled = compile_pattern(pattern)
        size = compiled.programsize
        yield _COMPILE_WORK + size
        matched = []
        for name in names:
            if compiled.fullmatch(name.encode()) is not None:
                if may_describe(name):
                    matched.append(name)
                yield _AUTHORIZE_WORK
            # In the worst case, RE2 runs every instruction for every character.
            yield _MATCH_WORK + size * len(name) // 256
        results[pattern] = Resolved(frozenset(matched), version, now_ms)
    return results
