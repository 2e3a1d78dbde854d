// Draws line charts side by side, with a common legend. Cluster sizes are on a logarithmic axis, so O(log N) is a
// straight line.

/** The label and look of a line, in all panels. */
export interface Series {
  name: string
  color: string
  /** An SVG dash pattern. Dashes keep lines visible where they overlap. */
  dashes?: string
}

/** One chart, with a line for each series. A line has a positive value for each cluster size. */
export interface Panel {
  title: string
  lines: number[][]
}

const [WIDTH, HEIGHT, LEFT, RIGHT_MARGIN, TOP, BOTTOM] = [720, 340, 52, 28, 40, 240]
/** The legend fills columns of two entries. */
const [LEGEND_ROWS, LEGEND_COLUMN_WIDTH, LEGEND_TOP, LEGEND_ROW_HEIGHT] = [2, 225, 300, 20]

const text = (x: number, y: number, content: string | number, anchor = 'middle'): string =>
  `<text x="${x}" y="${y}" text-anchor="${anchor}">${content}</text>`
const line = (path: string, { color, dashes = 'none' }: Series): string =>
  `<path d="${path}" fill="none" stroke-width="2.5" stroke="${color}" stroke-dasharray="${dashes}"/>`

/** Returns up to six round numbers from 0 to at least `max`. */
function ticksUpTo(max: number): number[] {
  const unit = 10 ** Math.floor(Math.log10(max / 5))
  const step = unit * ([1, 2, 5].find((factor) => 5 * factor * unit >= max) ?? 10)
  return Array.from({ length: Math.ceil(max / step) + 1 }, (_, index) => index * step)
}

function drawPanel(
  { title, lines }: Panel,
  series: readonly Series[],
  sizes: number[],
  right: number,
): string[] {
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
    ...series.map((look, index) =>
      line(`M${lines[index]?.map((value, at) => `${xs[at]} ${y(value)}`).join('L')}`, look),
    ),
  ]
}

/** Returns an SVG file. */
export function plot(series: readonly Series[], sizes: number[], panels: Panel[]): string {
  const panelWidth = WIDTH / panels.length
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${HEIGHT}" font-family="system-ui, sans-serif" font-size="12" fill="#1f2933">`,
    `<rect width="${WIDTH}" height="${HEIGHT}" fill="#fff"/>`,
    ...panels.flatMap((panel, index) => [
      `<g transform="translate(${index * panelWidth})">`,
      ...drawPanel(panel, series, sizes, panelWidth - RIGHT_MARGIN),
      '</g>',
    ]),
    ...series.flatMap((look, index) => {
      const x = LEFT + Math.floor(index / LEGEND_ROWS) * LEGEND_COLUMN_WIDTH
      const y = LEGEND_TOP + (index % LEGEND_ROWS) * LEGEND_ROW_HEIGHT
      return [line(`M${x} ${y}h34`, look), text(x + 40, y + 4, look.name, 'start')]
    }),
    '</svg>\n',
  ].join('\n')
}
