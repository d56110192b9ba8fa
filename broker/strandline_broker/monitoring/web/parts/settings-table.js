// The settings of a topic or a share group, with those that it sets itself first.

import { h } from "../lib/dom.js";
import { settingInUnits } from "../lib/format.js";
import { table } from "./table.js";
import { badge, empty, filtered, muted } from "./widgets.js";

export function settingsTable({ config, defaults }, prefix = "") {
  const rowsOf = (settings, isOwn) => Object.entries(settings ?? {}).sort().map(([name, value]) => ({ name, value, isOwn }));
  const valueOf = (one) => settingInUnits(one.name, one.value) ?? (one.value || muted("none"));
  return table({
    label: "Settings",
    prefix,
    rows: filtered([...rowsOf(config, true), ...rowsOf(defaults, false)], (one) => one.name),
    whenEmpty: empty("All settings have their default values"),
    columns: [
      { title: "Setting", cell: (one) => [h("code", one.name.split(/(?<=\.)/).map((part) => [part, h("wbr")])), one.isOwn && defaults && badge("not default", "accent")] },
      { title: "Value", cell: valueOf },
      { title: "Exact value", wide: true, cell: (one) => settingInUnits(one.name, one.value) && muted(one.value) },
    ],
  });
}
