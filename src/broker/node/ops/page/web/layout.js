// Places the brokers of a fabric: a spanning tree with its root in the middle, and half of its branches on each side.
//
// All names are horizontal, and no two overlap. The places depend only on the plan, so nothing moves when an edge fails.

/** Number of brokers that the map shows. Those that are nearest to this broker come first. */
const BROKERS_MAX = 400;

/**
 * @typedef {object} Place
 * @property {string} name
 * @property {Place[]} children
 * @property {number} column Distance from the root: negative on the left.
 * @property {number} row
 */

/**
 * @param {Fabric} fabric
 * @param {string} own Name of this broker.
 * @param {number} depthMax Number of columns that fit on each side. In a deeper tree, each broker gets a row of its own.
 */
export function layOut(fabric, own, depthMax) {
  const neighbours = graph(fabric, own);
  const root = spanningTree(neighbours, centre(neighbours, own));
  const depth = depthOf(root);
  const isStaggered = depth > depthMax;
  const size = (/** @type {Place} */ place) => all(place).filter((one) => isStaggered || one.children.length === 0).length;

  // Branches go to the left, in the order of their names, while that makes the two sides more equal.
  const sizes = root.children.map(size);
  const half = sizes.reduce((sum, one) => sum + one, 0) / 2;
  let split = 0;
  for (let left = 0; split < sizes.length && left + sizes[split] / 2 < half; split += 1) left += sizes[split];

  const sides = [root.children.slice(0, split), root.children.slice(split)];
  const heights = sides.map((branches, side) => stack(branches, side === 0 ? -1 : 1, isStaggered));
  const rows = Math.max(1, ...heights);
  for (const [side, branches] of sides.entries()) {
    for (const place of branches.flatMap(all)) place.row += isStaggered ? 1 : (rows - heights[side]) / 2;
  }
  root.row = isStaggered ? 0 : (rows - 1) / 2;
  return { places: all(root), rows: rows + Number(isStaggered), isStaggered };
}

/**
 * Returns the sorted neighbours of each broker that the map shows.
 * @param {Fabric} fabric
 * @param {string} own
 */
function graph({ brokers, edges }, own) {
  /** @type {Map<string, string[]>} */
  const neighbours = new Map(brokers.map(({ name }) => [name, []]));
  for (const [one, other] of edges.map((edge) => edge.ends)) {
    neighbours.get(one)?.push(other);
    neighbours.get(other)?.push(one);
  }
  const shown = new Set([...new Set([...distances(neighbours, own).keys(), ...neighbours.keys()])].slice(0, BROKERS_MAX));
  const { compare } = new Intl.Collator("en", { numeric: true });
  const shownOf = (/** @type {string} */ name) => (neighbours.get(name) ?? []).filter((other) => shown.has(other)).sort(compare);
  return new Map([...shown].sort(compare).map((name) => [name, shownOf(name)]));
}

/**
 * Returns the number of edges to each connected broker, the nearest first.
 * @param {Map<string, string[]>} neighbours
 * @param {string} start
 */
function distances(neighbours, start) {
  const found = new Map([[start, 0]]);
  for (const [name, distance] of found) {
    for (const other of neighbours.get(name) ?? []) {
      if (!found.has(other)) found.set(other, distance + 1);
    }
  }
  return found;
}

/**
 * Returns the broker with the least sum of distances, among those that are connected to this one.
 * @param {Map<string, string[]>} neighbours
 * @param {string} own
 */
function centre(neighbours, own) {
  const connected = distances(neighbours, own);
  const names = [...neighbours.keys()].filter((name) => connected.has(name));
  const sums = names.map((name) => [...distances(neighbours, name).values()].reduce((sum, one) => sum + one));
  return names[sums.indexOf(Math.min(...sums))];
}

/**
 * Returns the tree of shortest paths. Parts of the fabric without a connection become further branches of the root.
 * @param {Map<string, string[]>} neighbours
 * @param {string} name
 */
function spanningTree(neighbours, name) {
  const seen = new Set();
  const place = (/** @type {string} */ name) => {
    seen.add(name);
    return /** @type {Place} */ ({ name, children: [], column: 0, row: 0 });
  };
  const grow = (/** @type {Place} */ root) => {
    const queue = [root];
    for (const parent of queue) {
      parent.children = [...new Set(neighbours.get(parent.name))].filter((other) => !seen.has(other)).map(place);
      queue.push(...parent.children);
    }
    return root;
  };
  const root = grow(place(name));
  for (const other of neighbours.keys()) {
    if (!seen.has(other)) root.children.push(grow(place(other)));
  }
  return root;
}

/**
 * Gives the branches of one side their columns and rows. Returns the number of rows.
 * @param {Place[]} branches
 * @param {number} direction
 * @param {boolean} isStaggered
 */
function stack(branches, direction, isStaggered) {
  let next = 0;
  const visit = (/** @type {Place} */ place, /** @type {number} */ column) => {
    const hasOwnRow = isStaggered || place.children.length === 0;
    place.column = column;
    if (hasOwnRow) place.row = next++;
    for (const child of place.children) visit(child, column + direction);
    if (!hasOwnRow) place.row = (place.children[0].row + place.children[place.children.length - 1].row) / 2;
  };
  for (const [index, branch] of branches.entries()) {
    // A gap sets larger branches apart.
    if (index > 0 && branch.children.length > 0) next += 0.5;
    visit(branch, direction);
  }
  return next;
}

/** @type {(place: Place) => Place[]} */
const all = (place) => [place, ...place.children.flatMap(all)];

/** @type {(place: Place) => number} */
const depthOf = (place) => Math.max(0, ...place.children.map((child) => 1 + depthOf(child)));
