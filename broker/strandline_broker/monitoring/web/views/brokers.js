// The brokers with their addresses, and the map of partition leaders.

import { brokerState, hasStatus, isRunning } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { UNKNOWN, bytes, clockTime, isKnown, number, sentence } from "../lib/format.js";
import { events } from "../lib/trends.js";
import { brokerColour, partitionMap } from "../parts/partition-map.js";
import { table } from "../parts/table.js";
import { badge, card, heading, meter, muted } from "../parts/widgets.js";

const FULL_VOLUME = 0.85;
// A busier broker may have no room for the partitions of a broker that fails.
const HIGH_BUSY_SHARE = 0.5;

export function brokersView({ overview, outage }) {
  const state = (one) => (outage ? badge("Unknown") : badge(sentence(brokerState(one)), isRunning(one) ? "good" : "warn"));
  const name = (one) => h("span.nowrap", h("i.swatch", { style: { background: brokerColour(one.id) } }), `Broker ${one.id}`);
  const hasHeadroom = hasStatus(overview) || overview.brokers.some((broker) => isKnown(broker.busyShare));
  const unlessStale = (cell) => (outage ? () => UNKNOWN : cell);
  return [
    heading("Brokers"),
    card(
      null,
      table({
        label: "Brokers",
        rows: overview.brokers,
        order: "Broker",
        columns: [
          { title: "Broker", cell: name, sort: (one) => one.id },
          { title: "State", cell: state },
          { title: "Addresses", cell: (one) => one.addresses.map((address) => h("div", h("code", address))) },
          overview.brokers.some((one) => one.rack) && { title: "Rack", cell: (one) => one.rack, sort: (one) => one.rack ?? "" },
          { title: "Leaders", numeric: true, wide: true, cell: (one) => number(one.leads), sort: (one) => one.leads },
          { title: "Replicas", numeric: true, wide: true, cell: (one) => number(one.replicas), sort: (one) => one.replicas },
          hasHeadroom && { title: "Busy", wide: true, cell: unlessStale(busy), sort: (broker) => broker.busyShare ?? -1 },
          hasHeadroom && { title: "Sync time", numeric: true, wide: true, cell: unlessStale(syncTime), sort: (broker) => broker.syncMs ?? -1 },
          hasStatus(overview) && { title: "Volume", wide: true, cell: volume },
        ],
      }),
    ),
    card(
      "Partition leaders",
      partitionMap(overview),
      h("ul.events", { role: "log", "aria-label": "Recent changes" }, events.map(({ timeMs, text }) => h("li", { key: `${timeMs} ${text}` }, muted(clockTime(timeMs)), " ", text))),
    ),
  ];
}

function volume({ diskBytes, freeBytes }) {
  if (!(diskBytes > 0)) return UNKNOWN;
  const used = diskBytes - freeBytes;
  return h("div.trend", meter("Volume usage", used, diskBytes, used > FULL_VOLUME * diskBytes ? "warn" : null), `${bytes(freeBytes)} free of ${bytes(diskBytes)}`);
}

function busy({ busyShare }) {
  if (!isKnown(busyShare)) return UNKNOWN;
  const percent = Math.round(100 * busyShare);
  return h("div.trend", meter("Busy time of the event loop", percent, 100, busyShare > HIGH_BUSY_SHARE ? "warn" : null), `${percent}%`);
}

function syncTime({ syncMs }) {
  return isKnown(syncMs) ? `${syncMs.toFixed(1)} ms` : UNKNOWN;
}
