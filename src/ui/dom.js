// Views describe elements, and `draw` changes only what differs. So focus, selection and scrolling survive a redraw.
// Strings become text nodes or attribute values. Nothing in the page parses HTML.

/**
 * @typedef {Record<string, string | number | false | undefined>} Attributes `key` identifies an element among its siblings.
 * @typedef {{tag: string, attributes: Attributes, children: Content[]}} View
 * @typedef {View | string | false | null | undefined} Item
 * @typedef {Item | Item[] | (Item | Item[])[]} Content
 */

/** @param {string} tag @param {string | Attributes} attributes A string is the class. @param {Content[]} children @returns {View} */
export function h(tag, attributes, ...children) {
  return { tag, attributes: typeof attributes === "string" ? { class: attributes || undefined } : attributes, children };
}

/** An element of index.html. @param {string} id */
export const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
/** @param {string} id */
export const input = (id) => /** @type {HTMLInputElement} */ (element(id));

/** @type {WeakMap<Node, string>} */
const keys = new WeakMap();
/** @type {WeakMap<Element, Attributes>} */
const drawn = new WeakMap();

/** Makes `content` the children of the element with that id. @param {string} id @param {Content} content */
export function draw(id, content) {
  const focused = document.activeElement;
  patch(element(id), [content]);
  // An element that moves among its siblings loses the focus.
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/** @param {Content[]} content */
function keyed(content) {
  /** @type {Map<string, View | string>} */
  const views = new Map();
  /** @type {Map<string, number>} */
  const seen = new Map();
  for (const view of content.flat(2)) {
    if (!view) continue;
    const kind = typeof view === "string" ? "" : `${view.tag} ${view.attributes.key ?? view.attributes.class}`;
    seen.set(kind, (seen.get(kind) ?? 0) + 1);
    views.set(`${kind} ${seen.get(kind)}`, view);
  }
  return views;
}

/** @param {Element} parent @param {Content[]} content */
function patch(parent, content) {
  const views = keyed(content);
  /** @type {Map<string, ChildNode>} */
  const kept = new Map();
  for (const child of [...parent.childNodes]) {
    const key = keys.get(child) ?? "";
    if (views.has(key)) kept.set(key, child);
    else child.remove();
  }
  let next = parent.firstChild;
  for (const [key, view] of views) {
    const child = kept.get(key) ?? (typeof view === "string" ? new Text() : document.createElement(view.tag));
    keys.set(child, key);
    if (typeof view !== "string") update(/** @type {Element} */ (child), view);
    else if (child.nodeValue !== view) child.nodeValue = view;
    if (child === next) next = child.nextSibling;
    else parent.insertBefore(child, next);
  }
}

/** @param {Element} target @param {View} view */
function update(target, { attributes, children }) {
  const old = drawn.get(target) ?? {};
  for (const name in { ...old, ...attributes }) {
    const value = attributes[name];
    if (name === "key" || value === old[name]) continue;
    if (value === undefined || value === false) target.removeAttribute(name);
    // The content security policy forbids the attribute `style`, but allows the property.
    else if (name === "style") /** @type {HTMLElement} */ (target).style.cssText = String(value);
    else target.setAttribute(name, String(value));
  }
  drawn.set(target, attributes);
  patch(target, children);
}
