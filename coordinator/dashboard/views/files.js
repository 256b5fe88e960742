// Browses the namespace, with the cached share of each entry. A page costs requests to the store, so none is polled:
// it is fetched again when a job on it ends.

import { canInspect, signInHint } from "../lib/account.js";
import { get, getPage } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { redraw } from "../lib/events.js";
import * as format from "../lib/format.js";
import { jobButtons } from "../lib/job_form.js";
import { JobEnds, doneShare, firstFailure, isActive, jobBadge, jobBar, mayChange, namesPath } from "../lib/jobs.js";
import { pinnedByOption, pinnedPart } from "../lib/pins.js";
import { Table } from "../lib/table.js";
import { bar, button, empty, failureList, noMounts, noNodes, note } from "../lib/widgets.js";

/** The limits of the API: entries of a page, and entries that can be skipped. */
const [PAGE_ENTRIES, MAX_OFFSET] = [100, 10_000];

/** @type {Table<BrowsedEntry>} */
const table = new Table("Entries", (entry) => entry.name, "Name");
/** @type {Column<BrowsedEntry>[]} */
const COLUMNS = [
  // Pages are cut in the order of the store. In any other, names would seem to be missing.
  { title: "Name", cell: name, order: (entry) => request?.page?.entries.indexOf(entry) ?? 0 },
  { title: "Size", kind: "number", cell: size, order: (entry) => entry.size ?? entry.cached.bytes },
  { title: "Files", kind: "number", cell: fileCount, order: ({ cached }) => cached.files },
  {
    title: "Cached",
    kind: "wide",
    cell: (entry) => [share(entry), latestJob(entry)],
    order: ({ cached }) => (cached.files ? cached.cached_percent : -1),
  },
  { title: "Actions", kind: "actions", cell: ({ cached }) => jobButtons(cached.path) },
];

/**
 * @typedef {object} PageRequest
 * @property {AbortController} ended
 * @property {boolean} isPending
 * @property {boolean} isOutdated True if a job has ended since the request began.
 * @property {BrowsedPage | undefined} page While the request is pending, that of the one before.
 * @property {string} [error]
 */

/** The request for the page that the address names. @type {PageRequest | null} */
let request = null;
let visit = newVisit();

/** Returns the state of a visit to one page. Its `jobs` are those that have run during it, oldest first. */
function newVisit() {
  return { ends: new JobEnds(), jobs: /** @type {Job[]} */ ([]), pins: /** @type {string[]} */ ([]) };
}

/** @type {View} */
export const files = {
  title: "Files",
  async load(cluster) {
    if (!canInspect()) {
      files.close?.();
      return () => signInHint("files");
    }
    if (cluster.mounts === 0) return noMounts;
    if (cluster.serving_nodes === 0) return noNodes;
    const own = visit;
    const [jobs, pins, mounts] = await Promise.all([get("jobs"), get("pins"), get("mounts")]);
    if (own !== visit) return () => null;
    const ended = visit.ends.takeNew(jobs);
    const followed = new Set([...visit.jobs, ...ended].map((job) => job.id));
    visit.jobs = jobs.filter((job) => isActive(job) || followed.has(job.id));
    visit.pins = [...pins, ...pinnedByOption(mounts)];
    if (request && ended.some((job) => mayChange(job, place().path))) request.isOutdated = true;
    // A slow page is not begun anew for each of many jobs.
    if (request === null || (request.isOutdated && !request.isPending)) fetchPage();
    return () => [toolbar(), content(), pathForm()];
  },
  close() {
    request?.ended.abort();
    request = null;
    visit = newVisit();
  },
};

/** Returns the directory and the offset that the address names. */
function place() {
  const query = new URLSearchParams(location.hash.replace(/^[^?]*/, ""));
  return { path: query.get("path") || "/", offset: Number(query.get("offset")) || 0 };
}

/** @param {string} path */
const link = (path, offset = 0) =>
  `#/files?${new URLSearchParams(offset > 0 ? { path, offset: String(offset) } : { path })}`;

async function fetchPage() {
  request?.ended.abort();
  const { path, offset } = place();
  /** @type {PageRequest} */
  const own = { ended: new AbortController(), isPending: true, isOutdated: false, page: request?.page };
  request = own;
  redraw();
  try {
    own.page = await getPage(path, offset, own.ended.signal);
  } catch (error) {
    own.error = format.message(error);
  }
  own.isPending = false;
  redraw();
}

function toolbar() {
  const isRenewed = request?.page && (request.isPending || request.isOutdated);
  return h(
    "div",
    { class: "toolbar" },
    breadcrumbs(),
    isRenewed && note("Measuring again…"),
    button("Refresh", fetchPage),
  );
}

function breadcrumbs() {
  const names = place().path.split("/").filter(Boolean);
  const steps = names.map((name, at) => [" / ", h("a", { href: link(`/${names.slice(0, at + 1).join("/")}`) }, name)]);
  return h("p", { class: "breadcrumbs" }, h("a", { href: link("/") }, "Namespace"), steps);
}

function content() {
  if (request?.error) return h("p", { class: "card bad" }, request.error);
  if (!request?.page) return empty("Listing…");
  const { entries, has_more } = request.page;
  return [
    entries.length === 0 ? empty("There are no entries.") : table.draw(COLUMNS, entries),
    pager(has_more),
    entries.some(({ cached }) => !cached.complete) &&
      note('Of entries with "at least", only the beginning is measured. "millpond du --cached" measures all.'),
  ];
}

/** @param {boolean} hasMore */
function pager(hasMore) {
  const { path, offset } = place();
  const next = offset + PAGE_ENTRIES;
  const more =
    next <= MAX_OFFSET
      ? h("a", { href: link(path, next) }, "Next page")
      : note("There are more entries. Go to one by its path.");
  return (
    (offset > 0 || hasMore) &&
    h(
      "div",
      { class: "toolbar" },
      offset > 0 && h("a", { href: link(path, offset - PAGE_ENTRIES) }, "Previous page"),
      hasMore && more,
      note("Pages follow the order of the store, in which 10 comes before 2. A column sorts only this page."),
    )
  );
}

function pathForm() {
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = link(String(new FormData(/** @type {HTMLFormElement} */ (event.target)).get("path")).trimStart());
  };
  const input = h("input", {
    name: "path",
    "aria-label": "Directory to open",
    placeholder: "/data/train",
    required: true,
    spellcheck: "false",
    autocapitalize: "off",
  });
  return h("form", { class: "toolbar", onsubmit }, input, h("button", {}, "Open"));
}

/** @param {BrowsedEntry} entry */
function name({ name, kind, cached }) {
  if (kind === "directory") return h("a", { href: link(cached.path) }, `${name}/`);
  return kind === "file" ? name : [name, note(kind)];
}

/** @param {CachedReport} cached */
const atLeast = (cached) => (cached.complete ? "" : "at least ");

/** @param {BrowsedEntry} entry */
function size({ kind, size, cached }) {
  if (size !== null) return format.bytes(size);
  return kind === "directory" ? atLeast(cached) + format.bytes(cached.bytes) : format.NONE;
}

/** @param {BrowsedEntry} entry */
function fileCount({ kind, cached }) {
  return kind === "directory" ? atLeast(cached) + format.number(cached.files) : format.NONE;
}

/**
 * @param {BrowsedEntry} entry
 * @returns {Content}
 */
function share({ cached }) {
  const { path, files, bytes, complete, cached_percent: percent, silent_nodes, failures } = cached;
  const failed =
    failures.length > 0 &&
    h("details", {}, h("summary", { class: "bad" }, "Some paths could not be listed"), failureList(failures));
  if (files === 0) return failed || note(complete ? format.NONE : "Not measured: its files lie too deep");
  const pinned = pinnedPart(cached, visit.pins);
  const words = [!complete && ` of the first ${format.bytes(bytes)}`, pinned && `, ${pinned}`];
  return [
    h("span", {}, h("strong", {}, `${percent} %`), words),
    bar(`Cached share of ${path}`, percent / 100, percent === 100 ? "good" : "accent"),
    silent_nodes.length > 0 &&
      h("p", { class: "note warn" }, `No answer from ${format.count(silent_nodes.length, "node")}`),
    failed,
  ];
}

/**
 * Returns the latest job on an entry that has run during this visit. An active one comes first.
 * @param {BrowsedEntry} entry
 * @returns {Content}
 */
function latestJob({ cached: { path } }) {
  const jobs = visit.jobs.filter((job) => namesPath(job, path));
  const job = jobs.findLast(isActive) ?? jobs.at(-1);
  if (!job) return null;
  const done = job.state === "running" ? doneShare(job) : undefined;
  const title = `Job ${job.id}: ${job.spec.kind}`;
  return [
    h(
      "p",
      {},
      h("a", { href: `#/jobs?id=${job.id}` }, title),
      " ",
      jobBadge(job),
      done !== undefined && ` ${format.percent(done)}`,
    ),
    isActive(job) && jobBar(job),
    job.state === "failed" && h("p", { class: "bad" }, firstFailure(job)),
  ];
}
