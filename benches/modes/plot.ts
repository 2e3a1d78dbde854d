// Draws line charts side by side, with a common legend. Cluster sizes are on a logarithmic axis, so O(log N) is a
// straight line.

/** One chart. Each line has a positive value for each cluster size. */
export interface Panel {
  title: string
  lines: number[][]
}

const [WIDTH, HEIGHT, LEFT, RIGHT_MARGIN, TOP, BOTTOM] = [720, 320, 52, 28, 40, 240]
/** The dashes keep lines visible where they overlap. */
const STROKES = [
  'stroke="#0072b2"',
  'stroke="#d55e00" stroke-dasharray="8 5"',
  'stroke="#009e73" stroke-dasharray="2 4"',
  'stroke="#cc79a7"',
  'stroke="#999" stroke-dasharray="14 4"',
]

const text = (x: number, y: number, content: string | number, anchor = 'middle'): string =>
  `<text x="${x}" y="${y}" text-anchor="${anchor}">${content}</text>`
const line = (path: string, index: number): string =>
  `<path d="${path}" fill="none" stroke-width="2.5" ${STROKES[index]}/>`

/** Returns up to six round numbers from 0 to at least `max`. */
function ticksUpTo(max: number): number[] {
  const unit = 10 ** Math.floor(Math.log10(max / 5))
  const step = unit * ([1, 2, 5].find((factor) => 5 * factor * unit >= max) ?? 10)
  return Array.from({ length: Math.ceil(max / step) + 1 }, (_, index) => index * step)
}

function drawPanel({ title, lines }: Panel, sizes: number[], right: number): string[] {
  const ticks = ticksUpTo(Math.max(...lines.flat()))
  const [smallest, largest] = [Math.min(...sizes), Math.max(...sizes)]
  const x = (size: number): number =>
    Math.round(LEFT + ((right - LEFT) * Math.log(size / smallest)) / Math.log(largest / smallest))
  const y = (value: number): number => Math.round(BOTTOM - ((BOTTOM - TOP) * value) / Math.max(...ticks))
  const xs = sizes.map(x)
  return [
    text((LEFT + right) / 2, 22, title),
    text((LEFT + right) / 2, BOTTOM + 36, 'members (logarithmic)'),
    ...sizes.map((size) => text(x(size), BOTTOM + 18, size.toLocaleString('en'))),
    ...ticks.map((tick) => text(LEFT - 6, y(tick) + 4, tick.toLocaleString('en'), 'end')),
    ...ticks.map((tick) => `<path d="M${LEFT} ${y(tick)}H${right}" stroke="#ddd"/>`),
    ...lines.map((values, index) =>
      line(`M${values.map((value, at) => `${xs[at]} ${y(value)}`).join('L')}`, index),
    ),
  ]
}

/** Returns an SVG file. `names` labels the lines of each panel. */
export function plot(names: readonly string[], sizes: number[], panels: Panel[]): string {
  const panelWidth = WIDTH / panels.length
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${HEIGHT}" font-family="system-ui, sans-serif" font-size="12" fill="#1f2933">`,
    `<rect width="${WIDTH}" height="${HEIGHT}" fill="#fff"/>`,
    ...panels.flatMap((panel, index) => [
      `<g transform="translate(${index * panelWidth})">`,
      ...drawPanel(panel, sizes, panelWidth - RIGHT_MARGIN),
      '</g>',
    ]),
    ...names.flatMap((name, index) => {
      const x = WIDTH / 2 + (index - names.length / 2) * 120
      return [line(`M${x} ${HEIGHT - 18}h34`, index), text(x + 40, HEIGHT - 14, name, 'start')]
    }),
    '</svg>\n',
  ].join('\n')
}
