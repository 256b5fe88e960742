// Browses the namespace, with the cached share of each entry. A page costs requests to the store, so none is polled.

import { canInspect, signInHint } from "../lib/account.js";
import { getPage } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { redraw } from "../lib/events.js";
import * as format from "../lib/format.js";
import { jobButtons } from "../lib/job_form.js";
import { Table } from "../lib/table.js";
import { bar, button, empty, failureList, noMounts, noNodes, note } from "../lib/widgets.js";

/** The limits of the API: entries of a page, and entries that can be skipped. */
const [PAGE_ENTRIES, MAX_OFFSET] = [100, 10_000];

/** @type {Table<BrowsedEntry>} */
const table = new Table("Entries", (entry) => entry.name, "Name");
/** @type {Column<BrowsedEntry>[]} */
const COLUMNS = [
  { title: "Name", cell: name, order: (entry) => entry.name },
  { title: "Size", kind: "number", cell: size, order: (entry) => entry.size ?? entry.cached.bytes },
  { title: "Files", kind: "number", cell: fileCount, order: ({ cached }) => cached.files },
  { title: "Cached", kind: "wide", cell: share, order: ({ cached }) => (cached.files ? cached.cached_percent : -1) },
  { title: "Actions", kind: "actions", cell: ({ cached }) => jobButtons(cached.path) },
];

/** The request for the page that the address names. @type {{ ended: AbortController, page?: BrowsedPage, error?: string } | null} */
let request = null;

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
    if (request === null) fetchPage();
    return () => [h("div", { class: "toolbar" }, breadcrumbs(), button("Refresh", fetchPage)), content(), pathForm()];
  },
  close() {
    request?.ended.abort();
    request = null;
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
  files.close?.();
  const { path, offset } = place();
  /** @type {NonNullable<typeof request>} */
  const own = { ended: new AbortController() };
  request = own;
  redraw();
  try {
    own.page = await getPage(path, offset, own.ended.signal);
  } catch (error) {
    own.error = format.message(error);
  }
  redraw();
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
  const { path, files, bytes, complete, cached_percent: percent, pinned_bytes, silent_nodes, failures } = cached;
  const failed =
    failures.length > 0 &&
    h("details", {}, h("summary", { class: "bad" }, "Some paths could not be listed"), failureList(failures));
  if (files === 0) return failed || note(complete ? format.NONE : "Not measured: its files lie too deep");
  const words = [complete ? "" : ` of the first ${format.bytes(bytes)}`, pinned_bytes > 0 ? ", pinned" : ""];
  return [
    h("span", {}, h("strong", {}, `${percent} %`), words),
    bar(`Cached share of ${path}`, percent / 100, percent === 100 ? "good" : "accent"),
    silent_nodes.length > 0 &&
      h("p", { class: "note warn" }, `No answer from ${format.count(silent_nodes.length, "node")}`),
    failed,
  ];
}
