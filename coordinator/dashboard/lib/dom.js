// Builds elements, and updates the page in place. No text is ever parsed as HTML.

/** @typedef {Record<string, string | number | boolean | undefined | ((event: Event) => void)>} Attributes */

const SVG_TAGS = new Set(["svg", "circle", "rect", "text", "title"]);
const HANDLERS = ["onclick", "oninput", "onchange", "onsubmit"];
/** Control characters, and marks that reverse the text after them: with these, one name could pose as another. */
const INVISIBLE = /[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu;

/**
 * Returns a new element. Attributes that are `false` or `undefined` are left out; functions become event handlers.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {Content[]} content
 * @returns {Element}
 */
export function h(tag, attributes = {}, ...content) {
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") Reflect.set(element, name, value);
    else if (value !== false && value !== undefined) element.setAttribute(name, value === true ? "" : String(value));
  }
  element.append(...toNodes(content));
  return element;
}

/**
 * Returns an element of `index.html`.
 * @param {string} id
 */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/**
 * Makes `parent` show `content`. Existing elements are changed and not replaced, so the focus, typed text, selected text and
 * scroll positions survive a poll. Elements with `data-key` are matched by it, all others by their position.
 * @param {Element} parent
 * @param {Content[]} content
 */
export function update(parent, ...content) {
  const focused = document.activeElement;
  updateChildren(parent, toNodes(content));
  // An element loses the focus when its row moves.
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/**
 * Converts content to nodes. Absent content becomes empty text, so that its siblings keep their positions.
 * @param {Content} content
 * @returns {Node[]}
 */
function toNodes(content) {
  if (Array.isArray(content)) return content.flatMap(toNodes);
  if (content instanceof Node) return [content];
  return [new Text((content || "").replace(INVISIBLE, (mark) => `\\u{${mark.charCodeAt(0).toString(16)}}`))];
}

/** @param {Node} node */
const keyOf = (node) => (node instanceof Element ? node.getAttribute("data-key") : null);

/**
 * @param {Element} parent
 * @param {Node[]} wanted
 */
function updateChildren(parent, wanted) {
  const present = [...parent.childNodes];
  const byKey = new Map(present.map((node, position) => [keyOf(node) ?? position, node]));
  const children = wanted.map((node, position) => {
    const old = byKey.get(keyOf(node) ?? position);
    return old?.nodeName === node.nodeName ? updateNode(old, node) : node;
  });
  const kept = new Set(children);
  for (const node of present) if (!kept.has(node)) node.remove();
  let next = parent.firstChild;
  for (const node of children) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/**
 * Makes `old` equal to `wanted`, and returns it.
 * @param {Node} old
 * @param {Node} wanted
 */
function updateNode(old, wanted) {
  if (!(old instanceof Element && wanted instanceof Element)) {
    if (old.nodeValue !== wanted.nodeValue) old.nodeValue = wanted.nodeValue;
    return old;
  }
  for (const name of old.getAttributeNames()) {
    // The user decides whether a <details> is open.
    if (!wanted.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const name of HANDLERS) Reflect.set(old, name, Reflect.get(wanted, name));
  updateChildren(old, [...wanted.childNodes]);
  return old;
}
