// The jobs with their progress and failures, and the actions start, cancel and retry.

import { canChange, canInspect, signInHint } from "../lib/account.js";
import { get, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { redraw } from "../lib/events.js";
import * as format from "../lib/format.js";
import { openJobForm } from "../lib/job_form.js";
import { isActive, jobBadge, jobBar } from "../lib/jobs.js";
import { reportOutcome } from "../lib/notice.js";
import { button, empty, facts, failureList, filterField, matches, note } from "../lib/widgets.js";

/** Number of jobs that are drawn until the user asks for all. */
const FIRST_JOBS = 50;
/** The meaning of `changed_bytes` for each kind of job. */
const CHANGES = { load: "Read from the store", free: "Freed", pin: "Pinned", unpin: "Unpinned" };
const PHASES = {
  listing: "Listing the files: the totals still grow.",
  working: "",
  checking: "Checking that all blocks are still cached.",
};

const filter = { text: "" };
let showsAll = false;

/** @type {View} */
export const jobs = {
  title: "Jobs",
  async load() {
    if (!canInspect()) return () => signInHint("jobs");
    const all = (await get("jobs")).sort((a, b) => Number(isActive(b)) - Number(isActive(a)) || b.id - a.id);
    const id = new URLSearchParams(location.hash.replace(/^[^?]*/, "")).get("id");
    if (id !== null) return () => single(all, id);
    return () => [
      toolbar(all),
      all.length === 0 ? empty("There are no jobs. A job loads, frees, pins or unpins files.") : list(all),
    ];
  },
};

/**
 * Returns the one job that the address names.
 * @param {Job[]} all
 * @param {string} id
 */
function single(all, id) {
  const job = all.find((job) => String(job.id) === id);
  const toAll = h("p", {}, h("a", { href: "#/jobs" }, "All jobs"));
  return [toAll, job ? card(job) : empty(`There is no job ${id}. Only the last 200 that have ended are kept.`)];
}

/** @param {Job[]} all */
const toolbar = (all) =>
  h(
    "div",
    { class: "toolbar" },
    filterField("Filter jobs", filter),
    note(`${all.filter(isActive).length} active of ${format.count(all.length, "job")}`),
    canChange() && h("button", { type: "button", class: "primary", onclick: () => openJobForm("load") }, "New job"),
  );

/** @param {Job[]} all */
function list(all) {
  const found = all.filter((job) =>
    matches(filter, `job ${job.id}`, job.state, job.by, job.spec.kind, ...job.spec.paths),
  );
  if (found.length === 0) return empty("No job matches the filter.");
  const shown = showsAll ? found : found.slice(0, FIRST_JOBS);
  const showAll = () => {
    showsAll = true;
    redraw();
  };
  return h(
    "div",
    { class: "stack" },
    shown.map(card),
    shown.length < found.length && button(`Show all ${found.length} jobs`, showAll),
  );
}

/** @param {Job} job */
function card(job) {
  const { id, spec, state, progress } = job;
  const [first = "a list of paths", ...others] = spec.paths;
  const title = h(
    "h2",
    {},
    `${format.capitalized(spec.kind)} ${first}`,
    spec.list && spec.paths.length > 0 && " and a list of paths",
  );
  return h(
    "article",
    { class: "card stack", "data-key": id, "aria-label": `Job ${id}` },
    h("div", { class: "heading" }, jobBadge(job), title, action(job)),
    others.length > 0 &&
      h(
        "details",
        {},
        h("summary", {}, format.count(others.length, "more path")),
        h(
          "ul",
          {},
          others.map((path) => h("li", {}, path)),
        ),
      ),
    jobBar(job),
    (state === "queued" || job.waits_for !== null) &&
      h("p", { class: "warn" }, `Waits for ${job.waits_for ?? "its turn"}.`),
    state === "running" && PHASES[progress.phase] !== "" && note(PHASES[progress.phase]),
    state !== "queued" && figures(job),
    state === "done" && spec.kind === "unpin" && progress.changed_bytes === 0 && note("No cached block was changed."),
    progress.failed_paths > 0 && failures(job),
    note(origin(job)),
  );
}

/** @param {Job} job */
function action(job) {
  if (!canChange() || job.state === "done") return null;
  const [text, route, outcome] = isActive(job)
    ? ["Cancel", "cancel", "was cancelled"]
    : ["Retry", "retry", "was queued again"];
  return button(
    text,
    () => reportOutcome(post(`jobs/${job.id}/${route}`).then(() => ({ text: `Job ${job.id} ${outcome}.` }))),
    `job ${job.id}`,
  );
}

/** @param {Job} job */
function figures({ spec, progress, created_ms, ended_ms }) {
  const left = progress.seconds_left === null ? "unknown" : format.duration(progress.seconds_left);
  return facts([
    ["Bytes", `${format.bytes(progress.done_bytes)} of ${format.bytes(progress.total_bytes)}`],
    ["Files", `${format.number(progress.done_files)} of ${format.number(progress.total_files)}`],
    ["Rate", format.rate(progress.bytes_per_second)],
    ended_ms === null
      ? ["Time left", left]
      : ["Ended after", format.duration(Math.max(0, ended_ms - created_ms) / 1000)],
    [CHANGES[spec.kind], format.bytes(progress.changed_bytes)],
  ]);
}

/** @param {Job} job */
function failures({ progress: { failed_paths, failures } }) {
  const more = failed_paths > failures.length && note(`These are the first ${failures.length}. A retry repeats all.`);
  return h(
    "details",
    {},
    h("summary", { class: "bad" }, `${format.count(failed_paths, "path")} failed`),
    failureList(failures),
    more,
  );
}

/**
 * Returns the number, author, node and options of a job in one line.
 * @param {Job} job
 */
function origin({ id, by, created_ms, node, attempt, spec }) {
  const parts = [
    `Job ${id}`,
    format.time(created_ms),
    `by ${by}`,
    node !== null && `on ${format.node(node)}`,
    attempt > 1 && `attempt ${attempt}`,
    (spec.replicas ?? 1) > 1 && `${spec.replicas} replicas`,
    spec.max_rate && `at most ${format.rate(spec.max_rate)}`,
    spec.pin && "pinned",
    spec.metadata_only && "metadata only",
    spec.force && "forced",
  ];
  return parts.filter(Boolean).join(" · ");
}
