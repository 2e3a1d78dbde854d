// Draws a hash ring, for the live page and the playground. The live page includes this file as a classic
// script, so it imports nothing, declares one name, and brings its own styles.

/**
 * Draws each member's share of the keys as one arc, beside a list of the shares. Names are set as text.
 *
 * @param {readonly (readonly [name: string, share: number])[]} shares fractions that add up to 1
 * @param {{ names?: readonly string[], listedMax?: number }} [options] a member's place in `names` selects its
 * color, so that several rings can agree on it
 * @returns {HTMLElement}
 */
export function drawRing(shares, { names = shares.map(([name]) => name), listedMax = 8 } = {}) {
  /** @type {(tag: string, style: Partial<CSSStyleDeclaration>, ...children: (Node | string)[]) => HTMLElement} */
  const box = (tag, style, ...children) => {
    const made = document.createElement(tag)
    Object.assign(made.style, style)
    made.append(...children)
    return made
  }
  /** @type {(tag: string, attributes: Record<string, string | number>, ...children: (Node | string)[]) => Element} */
  const shape = (tag, attributes, ...children) => {
    const made = document.createElementNS('http://www.w3.org/2000/svg', tag)
    for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, String(value))
    made.append(...children)
    return made
  }
  /** @type {(name: string) => string} The golden angle keeps the hues of neighbors apart. */
  const color = (name) => `oklch(70% 0.11 ${(255 + 137.5 * names.indexOf(name)) % 360})`
  /** @type {(share: number) => string} */
  const percent = (share) => `${(100 * share).toFixed(share < 0.01 ? 2 : share < 0.1 ? 1 : 0)}%`

  const circle = { r: 48, fill: 'none', 'stroke-width': 15, pathLength: 100, transform: 'rotate(-90)' }
  let start = 0
  const arcs = shares.map(([name, share]) => {
    const gap = shares.length === 1 ? 0 : Math.min(0.7, 15 * share)
    const dash = { 'stroke-dasharray': `${100 * share - gap} 100`, 'stroke-dashoffset': -100 * start }
    start += share
    return shape(
      'circle',
      { ...circle, ...dash, stroke: color(name) },
      shape('title', {}, `${name}: ${percent(share)}`),
    )
  })
  const centered = { 'text-anchor': 'middle', fill: 'currentColor' }
  const unit = shares.length === 1 ? 'member' : 'members'
  const svg = shape(
    'svg',
    {
      viewBox: '-56 -56 112 112',
      width: 112,
      height: 112,
      role: 'img',
      'aria-label': `Hash ring of ${shares.length} ${unit}`,
    },
    ...arcs,
    shape('text', { ...centered, y: 3, 'font-size': 22, 'font-weight': 600 }, String(shares.length)),
    shape('text', { ...centered, y: 18, 'font-size': 11, opacity: 0.7 }, unit),
  )

  const listed = shares.length <= listedMax ? shares : shares.slice(0, listedMax - 1)
  const rows = listed.map(([name, share]) =>
    box(
      'li',
      { display: 'flex', alignItems: 'baseline', gap: '7px' },
      box('i', { flex: '0 0 8px', height: '8px', borderRadius: '2px', background: color(name) }),
      box('span', { flex: '1', overflowWrap: 'anywhere' }, name),
      box('span', { opacity: '0.7', paddingLeft: '6px' }, percent(share)),
    ),
  )
  const others = shares.slice(listed.length).map(([, share]) => share)
  if (others.length > 0) {
    const range = `${percent(Math.min(...others))} to ${percent(Math.max(...others))}`
    rows.push(box('li', { opacity: '0.7' }, `${others.length} more: ${range}`))
  }
  const list = box('ul', { listStyle: 'none', margin: '0', padding: '0', fontSize: '12.5px' }, ...rows)
  const layout = { display: 'flex', alignItems: 'center', gap: '16px', margin: '0' }
  return box('figure', layout, box('div', { flex: 'none', lineHeight: '0' }, svg), list)
}
