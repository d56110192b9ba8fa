// Lists consumer groups in one shape, from the console's Kafka client or from a broker's overview.

import { watch } from "./api.js";
import { completeSum, isKnown } from "./format.js";
import { sample } from "./trends.js";

/** Return `{data, error}`. `data.groups` has each group's `name`, `type`, `lags`, `losses` and `skips` by topic, and their sums `lag`, `lost` and `skipped`.
 * A share group may have `dropped` and `deadLetters`. The console adds more. */
export function watchGroups(app) {
  const { data, error } = app.isConsole ? watch("v1/groups") : { data: fromOverview(app.overview) };
  const source = app.isConsole ? data : app.overview;
  const groups = data?.groups.map((group) => {
    const lags = Object.values(group.lags ?? {});
    const lag = lags.length > 0 ? completeSum(lags, (one) => one) : null;
    const [lost, skipped] = [group.losses, group.skips].map((byTopic) => totalLost(Object.values(byTopic ?? {})));
    return { ...group, lag, lost, skipped, history: lag === null ? [] : sample(`group ${group.name}`, source, lag) };
  });
  return { data: data && { ...data, groups }, error };
}

/** Sum counts of lost records. An unknown count neither hides a known loss nor becomes zero. */
export function totalLost(counts) {
  const known = counts.reduce((sum, count) => sum + (count ?? 0), 0);
  return known > 0 || (counts.length > 0 && counts.every(isKnown)) ? known : null;
}

function fromOverview(overview) {
  const groups = new Map();
  for (const { group, type, topic, lag, lost, skipped, dropped, deadLetters } of overview.groups) {
    if (!groups.has(group)) groups.set(group, { name: group, type, lags: Object.create(null), losses: Object.create(null), skips: Object.create(null) });
    const row = groups.get(group);
    row.lags[topic] = lag;
    row.losses[topic] = lost;
    row.skips[topic] = skipped;
    if (dropped) row.dropped = (row.dropped ?? 0) + dropped;
    if (deadLetters) row.deadLetters = (row.deadLetters ?? 0) + deadLetters;
  }
  const errors = overview.groupsLeftOut ? ["the broker reports only the largest lags"] : [];
  if (overview.offline > 0) errors.push("the lags omit topics that have an offline partition");
  return { groups: [...groups.values()], errors };
}
