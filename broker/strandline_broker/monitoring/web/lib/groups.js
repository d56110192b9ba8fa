// Lists consumer groups in one shape, from the console's Kafka client or from a broker's overview.

import { watch } from "./api.js";
import { completeSum, isKnown } from "./format.js";
import { sample } from "./trends.js";

/** Return `{data, error}`. `data.groups` has each group's `name`, `type`, `lags` and `losses` by topic, `lag` and `lost`; the console adds more. */
export function watchGroups(app) {
  const { data, error } = app.isConsole ? watch("v1/groups") : { data: fromOverview(app.overview) };
  const source = app.isConsole ? data : app.overview;
  const groups = data?.groups.map((group) => {
    const lags = Object.values(group.lags ?? {});
    const lag = lags.length > 0 ? completeSum(lags, (one) => one) : null;
    return { ...group, lag, lost: totalLost(Object.values(group.losses ?? {})), history: lag === null ? [] : sample(`group ${group.name}`, source, lag) };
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
  for (const { group, type, topic, lag, lost } of overview.groups) {
    if (!groups.has(group)) groups.set(group, { name: group, type, lags: Object.create(null), losses: Object.create(null) });
    groups.get(group).lags[topic] = lag;
    groups.get(group).losses[topic] = lost;
  }
  const errors = overview.groupsLeftOut ? ["the broker reports only the largest lags"] : [];
  if (overview.offline > 0) errors.push("the lags omit topics that have an offline partition");
  return { groups: [...groups.values()], errors };
}
