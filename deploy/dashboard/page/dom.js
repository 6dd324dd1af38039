// Builds elements, and patches the page with them. Data from the cluster enters the page only as text nodes.
"use strict";

/** @typedef {Node | string | number | null | undefined | false | Child[]} Child */
/** @typedef {Record<string, string | number>} Attributes */

/** @type {(tag: string, attributes: Attributes, ...children: Child[]) => HTMLElement} */
function element(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** @type {<T extends Element>(node: T, attributes: Attributes, children: Child[]) => T} */
function fill(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, String(value));
  for (const child of children) {
    if (Array.isArray(child)) fill(node, {}, child);
    else if (child || child === 0) node.append(child instanceof Node ? child : String(child));
  }
  return node;
}

/** What tells a node from its siblings. Those without `data-key` are matched in their order. @type {(node: Node) => string} */
const identity = (node) => `${node.nodeName} ${node instanceof Element ? node.getAttribute("data-key") : ""}`;

/** Makes `old` equal to `fresh` with few changes, so that the focus, the selection and the scroll position stay.
 * @type {(old: Node, fresh: Node) => void} */
function patch(old, fresh) {
  if (!(old instanceof Element && fresh instanceof Element)) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  if (old instanceof HTMLElement && fresh instanceof HTMLElement) old.onclick = fresh.onclick;

  const unused = Map.groupBy(old.childNodes, identity);
  const children = [...fresh.childNodes].map((child) => {
    const kept = unused.get(identity(child))?.shift();
    if (kept) patch(kept, child);
    return kept ?? child;
  });
  for (const child of [...unused.values()].flat()) old.removeChild(child);

  // A node that is moved loses the focus and the selection, so the others move around it.
  const marked = [document.activeElement, getSelection()?.anchorNode];
  const fixed = children.find((child) => child.parentNode === old && marked.some((node) => child.contains(node ?? null)));
  let next = old.firstChild;
  for (const child of children) {
    if (child === next || child === fixed) next = child.nextSibling;
    else old.insertBefore(child, next);
  }
}
