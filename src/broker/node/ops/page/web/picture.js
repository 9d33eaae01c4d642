// Geometry of the map. A small fabric with a cycle is drawn as a ring, and any other as the tree of layout.js. In a
// window that is too narrow for them, it is a list.

import { layOut } from "./layout.js";

/** Number of characters that a box shows of a name. */
export const NAME_MAX = 26;
const LARGE = { name: "large", row: 66, box: 38, character: 8.4, padding: 44 };
const SMALL = { name: "small", row: 19, box: 16, character: 6.7, padding: 26 };
/** Number of rows up to which a tree is large. */
const FEW_ROWS = 6;
const RING_BROKERS_MAX = 10;
/** Number of edges up to which those of a ring have labels. */
const RING_LABELS_MAX = 8;
/** Least space between two columns, and the space that a label needs, in pixels. */
const GAP = 28;
const LABEL_GAP = 170;
const MARGIN = 6;
const LISTED = { ...SMALL, row: 30, box: 22 };
/** Width below which a map may become a list, in pixels, and the least scale at which its names can still be read. */
const NARROW = 860;
const SCALE_MIN = 0.9;

/**
 * @typedef {{ name: string, x: number, y: number, half: number, column: number }} Box Centre and half width of a broker.
 * @typedef {{ path: string, label: { x: number, y: number } | null }} Wire
 * @typedef {{ width: number, height: number, size: typeof LARGE, boxes: Box[], wire: (one: Box, other: Box) => Wire }} Picture
 * @typedef {ReturnType<typeof layOut>} Layout
 */

/**
 * Returns a picture of at least this width. A wider one is scaled down.
 * @param {Fabric} fabric
 * @param {string} own
 * @param {number} width
 * @returns {Picture}
 */
export function pictureOf(fabric, own, width) {
  const longest = Math.min(NAME_MAX, Math.max(...fabric.brokers.map(({ name }) => name.length)));
  const boxWidth = (/** @type {typeof LARGE} */ size) => longest * size.character + size.padding;
  const layout = layOut(fabric, own, Math.max(1, Math.floor((width / (boxWidth(SMALL) + GAP) - 1) / 2)));
  const brokers = fabric.brokers.length;
  const isRing = brokers > 2 && brokers <= RING_BROKERS_MAX && fabric.edges.length >= brokers;
  const picture = isRing ? ring(layout, boxWidth(LARGE), width, fabric.edges.length <= RING_LABELS_MAX) : tree(layout, boxWidth, width);
  return width < NARROW && width < picture.width * SCALE_MIN ? list(layout, boxWidth(LISTED), width) : picture;
}

/**
 * Returns one broker in each row, with the edges as arcs on their left.
 * @param {Layout} layout
 * @param {number} boxWidth
 * @param {number} least Least width.
 * @returns {Picture}
 */
function list({ places }, boxWidth, least) {
  const width = Math.max(least, boxWidth + GAP + 2 * MARGIN);
  const room = Math.min(LABEL_GAP, width - boxWidth - 2 * MARGIN);
  const left = (width - boxWidth + room) / 2;
  const boxes = places.map(({ name }, row) => ({ name, column: 0, half: boxWidth / 2, x: left + boxWidth / 2, y: (row + 0.5) * LISTED.row }));
  const wire = (/** @type {Box} */ one, /** @type {Box} */ other) => {
    // Longer arcs reach farther out, so that no two of one broker coincide.
    const rows = Math.abs(one.y - other.y) / LISTED.row;
    const x = left - (room * rows) / (rows + 2);
    return { path: `M${left} ${one.y}C${x} ${one.y} ${x} ${other.y} ${left} ${other.y}`, label: null };
  };
  return { width, height: places.length * LISTED.row, size: LISTED, boxes, wire };
}

/**
 * @param {Layout} layout
 * @param {number} boxWidth
 * @param {number} least Least width.
 * @param {boolean} hasLabels
 * @returns {Picture}
 */
function ring({ places }, boxWidth, least, hasLabels) {
  // Down the right side of the tree and up its left side, so that neighbours stay neighbours.
  const order = [...places.filter((place) => place.column >= 0), ...places.filter((place) => place.column < 0).reverse()];
  const radius = { x: Math.max(260, (boxWidth + (hasLabels ? LABEL_GAP : 2 * GAP)) / Math.sin(Math.min(1.5, (2 * Math.PI) / order.length))), y: 30 + 20 * order.length };
  const width = Math.max(least, 2 * (radius.x + MARGIN) + boxWidth);
  const top = MARGIN + LARGE.box / 2;
  const boxes = order.map(({ name, column }, index) => {
    const angle = (2 * Math.PI * index) / order.length;
    return { name, column, half: boxWidth / 2, x: width / 2 + radius.x * Math.sin(angle), y: top + radius.y * (1 - Math.cos(angle)) };
  });
  const wire = (/** @type {Box} */ one, /** @type {Box} */ other) => {
    // Diagonals cross each other in their middles.
    const isDiagonal = ![1, boxes.length - 1].includes(Math.abs(boxes.indexOf(one) - boxes.indexOf(other)));
    const part = isDiagonal ? 0.3 : 0.5;
    const label = { x: one.x + part * (other.x - one.x), y: one.y + part * (other.y - one.y) };
    return { path: `M${one.x} ${one.y}L${other.x} ${other.y}`, label: hasLabels ? label : null };
  };
  return { width, height: Math.max(...boxes.map((box) => box.y)) + top, size: LARGE, boxes, wire };
}

/**
 * @param {Layout} layout
 * @param {(size: typeof LARGE) => number} boxWidth
 * @param {number} least Least width.
 * @returns {Picture}
 */
function tree({ places, rows, isStaggered }, boxWidth, least) {
  const first = Math.min(...places.map((place) => place.column));
  const gaps = Math.max(...places.map((place) => place.column)) - first;
  const isLarge = !isStaggered && rows <= FEW_ROWS && (gaps + 1) * boxWidth(LARGE) + gaps * LABEL_GAP <= least;
  const size = isLarge ? LARGE : SMALL;
  const box = boxWidth(size);
  const width = Math.max(least, isStaggered ? 5 * box : (gaps + 1) * (box + GAP));
  const height = rows * size.row + 2 * MARGIN;

  // Staggered columns are narrower than a box, so the two sides need a distance from the middle.
  const apart = isStaggered ? box + GAP : 0;
  const step = Math.min((width - box - 2 * (apart + MARGIN)) / Math.max(1, gaps), box + 300);
  const boxes = places.map(({ name, column, row }) => {
    const x = (width - gaps * step) / 2 + (column - first) * step + Math.sign(column) * apart;
    return { name, column, half: box / 2, x, y: (row + 0.5) * size.row + MARGIN };
  });
  const wire = (/** @type {Box} */ one, /** @type {Box} */ other) => {
    const [left, right] = one.x <= other.x ? [one, other] : [other, one];
    return isStaggered || left.column === right.column ? loop(left, right) : curve(left, right, height, isLarge);
  };
  return { width, height, size, boxes, wire };
}

/**
 * Returns an edge between two columns.
 * @param {Box} left
 * @param {Box} right
 * @param {number} height Height of the picture.
 * @param {boolean} isLarge
 * @returns {Wire}
 */
function curve(left, right, height, isLarge) {
  const [from, to] = [left.x + left.half, right.x - right.half];
  const x = (from + to) / 2;
  const isLong = right.column - left.column > 1;
  // A straight edge across a column would look like the edges of the brokers on its way.
  const bow = isLong ? Math.min(50, height / 2) * (left.y + right.y > height ? -1 : 1) : 0;
  const path = `M${from} ${left.y}C${x} ${left.y + bow} ${x} ${right.y + bow} ${to} ${right.y}`;
  // Edges of one broker are farthest apart at their outer ends.
  const outer = right.column > 0 ? { x: to - LABEL_GAP / 2, y: right.y } : { x: from + LABEL_GAP / 2, y: left.y };
  const label = left.y === right.y ? { x, y: left.y } : outer;
  return { path, label: isLarge && !isLong ? label : null };
}

/**
 * Returns an edge that leaves both boxes on the side that faces the middle.
 * @param {Box} one
 * @param {Box} other
 * @returns {Wire}
 */
function loop(one, other) {
  const bend = Math.min(70, 10 + Math.abs(one.y - other.y) / 4);
  const end = (/** @type {Box} */ box, /** @type {Box} */ peer) => {
    const side = box.column === 0 ? Math.sign(peer.column) : -Math.sign(box.column);
    return [box.half, box.half + bend].map((distance) => `${box.x + side * distance} ${box.y}`);
  };
  const [from, to] = [end(one, other), end(other, one)];
  return { path: `M${from[0]}C${from[1]} ${to[1]} ${to[0]}`, label: null };
}
