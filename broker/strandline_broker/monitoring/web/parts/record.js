// One record in the record browser: its row, and its details when it is expanded.

import { request } from "../lib/api.js";
import { h, refresh } from "../lib/dom.js";
import { bytes, number, sentence, timestamp, visible } from "../lib/format.js";
import { href } from "../lib/router.js";
import { recordId } from "../lib/search.js";
import { formatsOf, formatted, inline } from "./payload.js";
import { button, muted, notice } from "./widgets.js";

/** `context` is `{topic, search, isInBucket}`. */
export function recordItem(record, context) {
  const details = context.search.expanded.get(recordId(record));
  return h(
    "li",
    { key: recordId(record) },
    h(
      "button.record-row",
      { type: "button", "aria-expanded": String(Boolean(details)), onclick: () => context.search.toggle(record) },
      h("span.time", timestamp(record.timestamp)),
      h("span.partition", record.partition),
      h("span.offset", number(record.offset)),
      h("span.key", inline(record.key)),
      h("span.value", inline(record.value)),
    ),
    details && recordDetails(details, context),
  );
}

function recordDetails(details, context) {
  const { record } = details;
  const link = href(["topics", context.topic, "records"], { start: "offset", at: record.offset, partition: record.partition });
  const facts = [
    ["Key", h("code", inline(record.key, Infinity))],
    ["Position", h("a", { href: link }, `Partition ${record.partition}, offset ${number(record.offset)}`)],
    context.isInBucket(record) && ["Stored", "Only in the bucket"],
  ];
  const omitted = record.headerCount - record.headers.length;
  const headers = record.headers.map(({ name, value }) => [visible(name), h("code", inline(value, Infinity))]);
  return h(
    "div.record-details",
    details.error && notice("bad", sentence(details.error.message), "."),
    valuePanel(details, context),
    h(
      "div.record-facts",
      definitions(facts.filter(Boolean)),
      h("h3", "Headers"),
      headers.length ? definitions(headers) : muted(record.headerCount === null ? "A header's name is not valid UTF-8." : "None"),
      omitted > 0 && muted(`and ${number(omitted)} more`),
    ),
  );
}

const definitions = (pairs) => h("dl", pairs.map(([name, value]) => [h("dt", name), h("dd", value)]));

function valuePanel(details, context) {
  const { value } = details.record;
  if (!value?.size) return h("div.record-value", h("pre", inline(value), value === null && muted(" (a tombstone in a compacted topic)")));
  const formats = formatsOf(value);
  const format = formats.includes(details.format) ? details.format : formats[0];
  const [content, shownBytes] = formatted(value, format);
  const choose = (name) => () => {
    details.format = name;
    refresh();
  };
  return h(
    "div.record-value",
    h(
      "div.actions",
      h("div.segmented", { role: "group", "aria-label": "Format" }, formats.map((name) => button(name, choose(name), { "aria-pressed": String(name === format) }))),
      muted(shownBytes < value.size ? `First ${bytes(shownBytes)} of ${bytes(value.size)}` : bytes(value.size)),
      !value.truncated && button(details.copied ? "Copied" : "Copy", () => attempt(details, copy)),
      button("Download", () => attempt(details, () => download(details.record, context))),
    ),
    h("pre", { tabindex: 0, class: format === "Hex" && "hex" }, content),
  );
}

async function attempt(details, action) {
  try {
    await action(details);
  } catch (error) {
    details.error = error;
  }
  refresh();
}

async function copy(details) {
  await navigator.clipboard.writeText(details.record.value.text ?? details.record.value.hex);
  details.copied = true;
}

async function download(record, { topic, search }) {
  const response = await request(`${search.path}/records/${recordId(record)}/value`);
  const link = document.createElement("a");
  link.href = URL.createObjectURL(await response.blob());
  link.download = `${topic}-${record.partition}-${record.offset}.bin`;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 10_000);
}
