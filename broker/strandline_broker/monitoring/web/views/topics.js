// The list of topics, below the cluster's totals.

import { watch } from "../lib/api.js";
import { hasStatus, isInternal, offlineCount } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { bytes, completeSum, number, rate, sum } from "../lib/format.js";
import { setParams } from "../lib/router.js";
import { samplesOf } from "../lib/trends.js";
import { table } from "../parts/table.js";
import { badge, button, card, empty, filterBox, filtered, heading, sparkline, tiles, topicLink } from "../parts/widgets.js";

export function topicsView(app) {
  const { overview, route } = app;
  const withInternal = Boolean(route.params.internal);
  const withStatus = hasStatus(overview);
  let counts = {};
  // Counting needs requests per partition, so only the visible topics are counted, after the user has stopped typing.
  const watchCounts = (rows) => {
    if (app.isConsole) counts = watch(`v1/counts?${rows.map((topic) => `topic=${topic.name}`).sort().join("&")}`, 5000, { delayMs: 300 });
  };
  const countOf = ({ name }) => (!counts.error && Object.hasOwn(counts.data ?? {}, name) ? counts.data[name] : null);
  const measure = (title, field, format, wide) => ({ title, numeric: true, wide, cell: (topic) => format(topic[field]), sort: (topic) => topic[field] });
  return [
    heading("Topics"),
    totals(overview),
    card(
      null,
      h("div.toolbar", filterBox("Filter topics"), button("Internal topics", () => setParams({ internal: withInternal ? null : 1 }), { "aria-pressed": String(withInternal) })),
      table({
        label: "Topics",
        rows: filtered(overview.topics.filter((topic) => withInternal || !isInternal(topic)), (topic) => topic.name),
        order: "Topic",
        onPage: watchCounts,
        whenEmpty: overview.restricted
          ? empty("No topics that your user may describe", "The cluster may have others. An administrator can grant you Describe on them.")
          : empty("No topics", "Create one with ", h("code", "strandline topics create NAME"), app.isConsole ? ". Topics that your user may not describe are hidden." : "."),
        columns: [
          { title: "Topic", cell: (topic) => [topicLink(topic.name), topicBadge(topic)], sort: (topic) => topic.name },
          { title: "Partitions", numeric: true, cell: (topic) => number(topic.leaders.length), sort: (topic) => topic.leaders.length },
          app.isConsole && { title: "Records", numeric: true, cell: (topic) => number(countOf(topic)) },
          withStatus && measure("Written", "received", rate, true),
          withStatus && measure("Read", "sent", rate, true),
          withStatus && measure("On volumes", "volumeBytes", bytes, app.isConsole),
          overview.tiered && measure("In the bucket", "bucketBytes", bytes, true),
          overview.tiered && measure("Pending upload", "unprotectedBytes", bytes, true),
        ],
      }),
      counts.error && h("p.footnote", `The records cannot be counted: ${counts.error.message}.`),
    ),
  ];
}

export function topicBadge(topic) {
  const offline = offlineCount(topic);
  if (offline) return badge(`${number(offline)} offline`, "bad");
  return topic.short.length > 0 && badge(`${number(topic.short.length)} under-replicated`, "warn");
}

function totals(overview) {
  const total = (field) => completeSum(overview.topics, (topic) => topic[field]);
  const partitions = (topics) => sum(topics, (topic) => topic.leaders.length);
  const internal = overview.topics.filter(isInternal);
  const withStatus = hasStatus(overview);
  return tiles(
    ["Topics", number(overview.topics.length - internal.length), internal.length > 0 && `and ${number(internal.length)} internal`],
    ["Partitions", number(partitions(overview.topics) - partitions(internal)), internal.length > 0 && `and ${number(partitions(internal))} internal`],
    !withStatus && ["Brokers", number(overview.brokers.length)],
    withStatus && ["Written", rate(total("received")), sparkline(samplesOf("received"))],
    withStatus && ["Read", rate(total("sent")), sparkline(samplesOf("sent"))],
    withStatus && ["On volumes", bytes(total("volumeBytes")), "all replicas"],
    overview.tiered && ["In the bucket", bytes(total("bucketBytes")), `${bytes(total("unprotectedBytes"))} pending`],
  );
}
