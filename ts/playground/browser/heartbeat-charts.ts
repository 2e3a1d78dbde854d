// The charts that show how the failure detector adapts to jitter.
import type { Rise, View } from '../model.ts'
import { type Axis, chart } from './chart.ts'
import { html, svg } from './dom.ts'
import { duration } from './format.ts'

/** Longer intervals are outages, which would flatten the rest of the chart. */
const OUTAGE_FACTOR = 3
const RISES_HEIGHT = 135

const seconds = (ms: number): string => `${ms / 1_000} s`

export function drawIntervals(
  { member, intervals }: View['detection'],
  time: Axis & { origin: number },
  height: number,
): SVGElement {
  const sorted = intervals.map(([, ms]) => ms).sort((a, b) => a - b)
  const median = sorted[sorted.length >> 1] ?? 1_000
  const shown = intervals.filter(([at, ms]) => ms < OUTAGE_FACTOR * median && at - time.origin <= time.max)
  const max = Math.max(2 * median, ...shown.map(([, ms]) => 1.05 * ms))
  const title = `Time between the heartbeats of ${member}, at its peers`
  const { root, x, y } = chart(title, height, time, { max, format: seconds })
  root.append(
    svg('text', { class: 'title', x: 0, y: 11 }, title),
    ...shown.map(([at, ms]) => svg('circle', { class: 'beat', cx: x(at - time.origin), cy: y(ms), r: 2.2 })),
  )
  return root
}

/** The time without a heartbeat after which phi had passed the threshold. */
const crossingOf = ({ points }: Rise, threshold: number): number | undefined =>
  points.find(([, phi]) => phi >= threshold)?.[0]

export function drawRises(rises: readonly Rise[], threshold: number): HTMLElement {
  const max = 1.1 * Math.max(1_000, ...rises.map(({ points }) => points.at(-1)?.[0] ?? 0))
  const title = 'Phi by time since the last heartbeat'
  const up = { max: 1.25 * threshold, ticks: [0, threshold], format: (phi: number) => `phi ${phi}` }
  const { root, x, y } = chart(title, RISES_HEIGHT, { max, format: seconds }, up)
  root.append(svg('text', { class: 'title', x: 0, y: 11 }, title))
  const labels = rises.map((rise, at) => {
    const points = rise.points.map(([ms, phi]) => `${x(ms)},${y(phi)}`).join(' ')
    root.append(svg('polyline', { class: `curve is-latest rise-${at}`, points }))
    const crossing = crossingOf(rise, threshold)
    const jitter = rise.jitterMs === 0 ? 'no jitter' : `${rise.jitterMs} ms jitter`
    const result =
      crossing === undefined ? '' : `: phi ${threshold} after ${duration(crossing)} without a heartbeat`
    return html('li', { class: `swatch rise-${at}` }, `${rise.member}, ${jitter}${result}`)
  })
  return html('div', {}, root, html('ul', { class: 'legend' }, ...labels))
}
