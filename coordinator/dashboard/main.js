// Chooses the view by the fragment of the address, polls its data, and draws the page.

import { accountControls, canInspect, loadRights } from "./lib/account.js";
import { ApiError, get } from "./lib/api.js";
import { byId, h, update } from "./lib/dom.js";
import { onRedraw, onReload } from "./lib/events.js";
import * as format from "./lib/format.js";
import { badge, empty } from "./lib/widgets.js";
import { clients } from "./views/clients.js";
import { files } from "./views/files.js";
import { jobs } from "./views/jobs.js";
import { mounts } from "./views/mounts.js";
import { nodes } from "./views/nodes.js";
import { overview } from "./views/overview.js";
import { ring } from "./views/ring.js";
import { usage } from "./views/usage.js";

/** Pause between the end of a poll and the start of the next, in milliseconds. */
const POLL_PAUSE = 1500;
const VIEWS = [overview, nodes, mounts, files, jobs, usage, clients, ring];

let view = overview;
/** The last complete data of the view; `null` until it has arrived. @type {{ draw: () => Content, at: number } | null} */
let shown = null;
/** @type {Cluster | null} */
let cluster = null;
/** The error of the last poll. @type {unknown} */
let failure = null;
/** Number of the newest poll. Answers to older ones are dropped. */
let newestPoll = 0;
let timer = 0;

/** @param {View} target */
const link = (target) => `#/${target.title.toLowerCase()}`;

/** Opens the view that the address names. */
function navigate() {
  view.close?.();
  view = VIEWS.find((known) => link(known) === location.hash.split("?")[0]) ?? overview;
  shown = null;
  document.title = `${view.title} · Millpond`;
  draw();
  scrollTo(0, 0);
  poll();
}

/** Fetches the data of the view, draws it, and schedules the next poll. A hidden tab does not poll. */
async function poll() {
  const number = ++newestPoll;
  clearTimeout(timer);
  if (document.hidden) return;
  try {
    const [status] = await Promise.all([get("cluster"), loadRights()]);
    if (number !== newestPoll) return;
    cluster = status;
    const drawView = await view.load(status);
    if (number !== newestPoll) return;
    [shown, failure] = [{ draw: drawView, at: Date.now() }, null];
  } catch (error) {
    if (number !== newestPoll) return;
    failure = error;
  }
  timer = setTimeout(poll, POLL_PAUSE);
  draw();
}

function draw() {
  const links = VIEWS.map((each) => h("a", { href: link(each), "aria-current": each === view && "page" }, each.title));
  update(byId("navigation"), links);
  update(byId("account"), health(), accountControls());
  update(byId("banner"), failure !== null && h("p", {}, describeFailure(failure)));
  const content = shown?.draw() ?? empty(failure ? "There is no data to show." : "Loading…");
  // The key keeps the fields of one view from being reused in another.
  const key = `${view.title} ${canInspect()}`;
  update(byId("view"), h("div", { "data-key": key, "aria-busy": String(!shown) }, h("h1", {}, view.title), content));
}

/** Returns the badge for the health of the cluster, which all views show. */
function health() {
  if (failure || !cluster) return null;
  const state = cluster.healthy
    ? badge("Healthy", "good")
    : badge(format.count(cluster.problems.length, "problem"), "bad");
  return h("a", { href: link(overview) }, state);
}

/** @param {unknown} error */
function describeFailure(error) {
  const cause = error instanceof ApiError && error.status > 0 ? "The coordinator reports an error: " : "";
  const age = shown ? ` The data below is from ${format.time(shown.at)}.` : "";
  return `${cause}${format.sentence(format.message(error))}${age} Trying again…`;
}

onRedraw(draw);
onReload(poll);
addEventListener("hashchange", navigate);
document.addEventListener("visibilitychange", poll);
byId("skip").onclick = () => byId("view").focus();
navigate();
