// The frame around every view: the menu, the cluster's health, and what to show when the server does not respond.

import { isInternal, problemsOf } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { clockTime, number, plural, sentence } from "../lib/format.js";
import { href } from "../lib/router.js";
import { badge, button, empty, notice } from "./widgets.js";

const logo = () => h("img", { src: "web/icon.svg", alt: "", width: 28, height: 28 });

export function shell(app, sections, content) {
  const { overview, route, session } = app;
  const viewer = app.isConsole ? (session.user ? `Read-only, as ${session.user}` : "Read-only") : `Status from broker ${overview.broker}`;
  return h(
    "div.shell",
    button("Skip to content", () => document.querySelector("main").focus(), { class: "skip" }),
    h(
      "aside",
      h("div.brand", logo(), h("div", h("strong", overview.cluster), h("span", viewer))),
      h("nav", { id: "menu", "aria-label": "Sections" }, sections.map((section) => menuItem(app, section))),
      health(app),
    ),
    h(
      "main",
      { tabindex: -1 },
      app.outage && outageNotice(app),
      h("div.stack", { key: `${route.section}/${route.name}`, class: app.outage && "stale" }, content),
    ),
  );
}

function menuItem({ overview, route, outage }, { id, title }) {
  const counts = {
    topics: () => overview.topics.filter((topic) => !isInternal(topic)).length,
    brokers: () => overview.brokers.length,
    moves: () => overview.moves?.length + overview.movesLeftOut,
  };
  const count = !outage && counts[id]?.();
  return h("a", { href: href([id]), "aria-current": route.section === id && "page" }, title, count > 0 && h("small", number(count)));
}

function health({ overview, outage }) {
  const problems = problemsOf(overview);
  const [text, tone] = outage
    ? ["State unknown", "bad"]
    : problems.length
      ? [plural(problems.length, "problem"), problems[0].severe ? "bad" : "warn"]
      : ["Healthy", "good"];
  return h("div.health", { role: "status" }, h("a", { href: href(["health"]) }, badge(text, tone)));
}

function outageNotice({ overview, outage, isConsole }) {
  const [cause, step] = !isConsole
    ? [`Broker ${overview.broker} is not responding`, "Another broker's HTTP port may still serve this page."]
    : outage.status
      ? [sentence(outage.message), "Check that the brokers are running."]
      : ["The console is not responding", "Check that it is still running."];
  return notice("bad", h("strong", `${cause}. `), `The state of the cluster is unknown, and the data below is from ${clockTime(overview.timeMs)}. ${step}`);
}

/** The page before the first overview, or after the console has rejected the token. */
export function disconnected(error) {
  const content = !error
    ? h("p.loading", { role: "status" }, "Connecting…")
    : error.status === 401
      ? empty("This page needs the console's token", "Open the whole URL that ", h("code", "strandline console"), " or ", h("code", "strandline dev"), " printed. The token changes with every start.")
      : empty("The cluster is unreachable", `${sentence(error.message)}. Retrying…`);
  return h("main.disconnected", logo(), content);
}
