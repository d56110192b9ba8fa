// Lists consumer groups in one shape, from the console's Kafka client or from a broker's overview.

import { watch } from "./api.js";
import { completeSum } from "./format.js";
import { sample } from "./trends.js";

/** Return `{data, error}`. `data.groups` has each group's `name`, `type`, `lags` by topic and `lag`; the console adds more. */
export function watchGroups(app) {
  const { data, error } = app.isConsole ? watch("v1/groups") : { data: fromOverview(app.overview) };
  const source = app.isConsole ? data : app.overview;
  const groups = data?.groups.map((group) => {
    const lags = Object.values(group.lags ?? {});
    const lag = lags.length > 0 ? completeSum(lags, (one) => one) : null;
    return { ...group, lag, history: lag === null ? [] : sample(`group ${group.name}`, source, lag) };
  });
  return { data: data && { ...data, groups }, error };
}

function fromOverview(overview) {
  const groups = new Map();
  for (const { group, type, topic, lag } of overview.groups) {
    if (!groups.has(group)) groups.set(group, { name: group, type, lags: Object.create(null) });
    groups.get(group).lags[topic] = lag;
  }
  const errors = overview.groupsLeftOut ? ["the broker reports only the largest lags"] : [];
  if (overview.offline > 0) errors.push("the lags omit topics that have an offline partition");
  return { groups: [...groups.values()], errors };
}
