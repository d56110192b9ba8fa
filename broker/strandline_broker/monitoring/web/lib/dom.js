// Describes elements as plain objects, and updates the document to match them.
//
// Strings always become text nodes, so names and records are never parsed as HTML. Existing nodes are reused, so an update
// preserves the focus, the text selection and the scroll position.

const SVG = "http://www.w3.org/2000/svg";
const applied = new WeakMap();
let render = () => {};
let isScheduled = false;

/**
 * Describe an element. `tag` may include classes, as in "td.number", and `props` may be omitted.
 *
 * Props are attributes, except for event handlers (`onclick`), `value`, `style` (an object), `key` (the element's identity
 * among its siblings) and `updated` (called with the element after each render).
 */
export function h(tag, ...children) {
  const props = children[0]?.constructor === Object && !children[0].tag ? children.shift() : {};
  const [name, ...classes] = tag.split(".");
  const names = [...classes, props.class].filter(Boolean).join(" ");
  return { tag: name, props: { ...props, class: names || null }, children: children.flat(Infinity) };
}

/** Make the children of `parent` match `children`. Null, undefined and false keep a position but show nothing. */
export function patch(parent, children) {
  const old = new Map([...parent.childNodes].map((node) => [applied.get(node)?.identity, node]));
  let position = 0;
  const identities = children.map((child) => {
    const key = child?.props?.key;
    return `${child?.tag ?? "#text"} ${key === undefined ? position++ : `key ${key}`}`;
  });
  const kept = new Set(identities);
  for (const node of [...parent.childNodes]) if (!kept.has(applied.get(node)?.identity)) node.remove();
  let next = parent.firstChild;
  children.forEach((child, index) => {
    const node = old.get(identities[index]) ?? create(parent, child);
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
    update(node, child);
    applied.set(node, { identity: identities[index], props: child?.props });
  });
}

function create(parent, child) {
  if (!child?.tag) return document.createTextNode("");
  const isSvg = child.tag === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, child.tag) : document.createElement(child.tag);
}

function update(node, child) {
  if (!child?.tag) {
    const text = child === false ? "" : String(child ?? "");
    if (node.data !== text) node.data = text;
    return;
  }
  const before = applied.get(node)?.props ?? {};
  // The children come first, because a select's value must be one of its options.
  patch(node, child.children);
  for (const name of Object.keys({ ...before, ...child.props })) {
    if (child.props[name] !== before[name]) setProp(node, name, child.props[name]);
  }
  child.props.updated?.(node);
}

function setProp(node, name, value) {
  if (name === "key" || name === "updated") return;
  if (name.startsWith("on")) node[name] = value ?? null;
  else if (name === "value") node.value === String(value ?? "") || (node.value = value ?? "");
  else if (name === "style") Object.entries(value ?? {}).forEach((entry) => node.style.setProperty(...entry));
  else if (value === null || value === undefined || value === false) node.removeAttribute(name);
  else node.setAttribute(name, value === true ? "" : value);
}

/** Download a Blob as a file. */
export function save(blob, fileName) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(blob);
  link.download = fileName;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 10_000);
}

export function onRender(callback) {
  render = callback;
}

/** Render the page again, once for any number of calls in the same task. */
export function refresh() {
  if (isScheduled) return;
  isScheduled = true;
  queueMicrotask(() => {
    isScheduled = false;
    render();
  });
}
