import { panelWidth, svg } from './dom.ts'

/** The room that a label of the horizontal axis needs. */
const TICK_WIDTH = 70
const MARGIN = { left: 58, right: 20, top: 25, bottom: 22 }

export interface Axis {
  min?: number
  max: number
  format(value: number): string
  /** Default: round values. */
  ticks?: readonly number[]
}

export interface Chart {
  root: SVGElement
  /** Convert a value to a coordinate, and clamp it to the axis. */
  x(value: number): number
  y(value: number): number
}

/** At most `countMax` + 1 multiples of 1, 2 or 5 times a power of ten. */
function roundTicks({ min = 0, max }: Axis, countMax: number): number[] {
  const rough = (max - min) / countMax
  const power = 10 ** Math.floor(Math.log10(rough))
  const step = power * ([1, 2, 5].find((factor) => factor * power >= rough) ?? 10)
  const first = Math.ceil(min / step)
  return Array.from({ length: Math.floor(max / step) - first + 1 }, (_, n) => (first + n) * step)
}

/** Draws the axes of a chart. `label` describes it for screen readers. */
export function chart(label: string, height: number, across: Axis, up: Axis): Chart {
  const width = panelWidth()
  const scale =
    ({ min = 0, max }: Axis, from: number, to: number) =>
    (value: number): number =>
      Math.round(10 * (from + (to - from) * Math.min(1, Math.max(0, (value - min) / (max - min))))) / 10
  const x = scale(across, MARGIN.left, width - MARGIN.right)
  const y = scale(up, height - MARGIN.bottom, MARGIN.top)
  const root = svg('svg', {
    class: 'chart',
    viewBox: `0 0 ${width} ${height}`,
    role: 'img',
    'aria-label': label,
  })
  for (const tick of up.ticks ?? roundTicks(up, 4)) {
    root.append(
      svg('line', { class: 'grid', x1: MARGIN.left, x2: width - MARGIN.right, y1: y(tick), y2: y(tick) }),
      svg('text', { x: MARGIN.left - 8, y: y(tick) + 4, 'text-anchor': 'end' }, up.format(tick)),
    )
  }
  for (const tick of across.ticks ?? roundTicks(across, Math.floor(width / TICK_WIDTH)))
    root.append(svg('text', { x: x(tick), y: height - 5, 'text-anchor': 'middle' }, across.format(tick)))
  return { root, x, y }
}
