// Draws line charts side by side, with logarithmic values and a common legend.

/** One chart. Each line has a positive value for each cluster size. */
interface Panel {
  title: string
  lines: number[][]
}

const [PANEL_WIDTH, HEIGHT, LEFT, RIGHT, TOP, BOTTOM] = [260, 300, 52, 240, 40, 220]
/** The dashes keep lines visible where they overlap. */
const STROKES = [
  'stroke="#0072b2"',
  'stroke="#d55e00" stroke-dasharray="8 5"',
  'stroke="#009e73" stroke-dasharray="2 4"',
  'stroke="#cc79a7"',
]

const text = (x: number, y: number, content: string | number, anchor = 'middle'): string =>
  `<text x="${x}" y="${y}" text-anchor="${anchor}">${content}</text>`
const line = (path: string, index: number): string =>
  `<path d="${path}" fill="none" stroke-width="2.5" ${STROKES[index]}/>`

function drawPanel({ title, lines }: Panel, sizes: number[]): string[] {
  const powers = lines.flat().map(Math.log10)
  const [low, high] = [Math.floor(Math.min(...powers)), Math.ceil(Math.max(...powers))]
  const x = (index: number): number => Math.round(LEFT + ((RIGHT - LEFT) * index) / (sizes.length - 1))
  const y = (power: number): number => Math.round(BOTTOM - ((BOTTOM - TOP) * (power - low)) / (high - low))
  const ticks = Array.from({ length: high - low + 1 }, (_, index) => low + index)
  return [
    text((LEFT + RIGHT) / 2, 22, title),
    text((LEFT + RIGHT) / 2, BOTTOM + 36, 'members'),
    ...sizes.map((size, index) => text(x(index), BOTTOM + 18, size)),
    ...ticks.map((power) => text(LEFT - 6, y(power) + 4, (10 ** power).toLocaleString('en'), 'end')),
    ...ticks.map((power) => `<path d="M${LEFT} ${y(power)}H${RIGHT}" stroke="#ddd"/>`),
    ...lines.map((values, index) =>
      line(`M${values.map((value, at) => `${x(at)} ${y(Math.log10(value))}`).join('L')}`, index),
    ),
  ]
}

/** Returns an SVG file. `names` labels the lines of each panel, and `sizes` are spaced evenly. */
export function plot(names: readonly string[], sizes: number[], panels: Panel[]): string {
  const width = PANEL_WIDTH * panels.length
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${width} ${HEIGHT}" font-family="system-ui, sans-serif" font-size="12" fill="#1f2933">`,
    `<rect width="${width}" height="${HEIGHT}" fill="#fff"/>`,
    ...panels.flatMap((panel, index) => [
      `<g transform="translate(${index * PANEL_WIDTH})">`,
      ...drawPanel(panel, sizes),
      '</g>',
    ]),
    ...names.flatMap((name, index) => {
      const x = width / 2 + (index - names.length / 2) * 120
      return [line(`M${x} ${HEIGHT - 18}h34`, index), text(x + 40, HEIGHT - 14, name, 'start')]
    }),
    '</svg>\n',
  ].join('\n')
}
