import type { Mark, View } from '../model.ts'
import { type Axis, chart } from './chart.ts'
import { byId, figures, fill, html, note, svg } from './dom.ts'
import { duration } from './format.ts'
import { drawIntervals, drawRises } from './heartbeat-charts.ts'

type Detection = View['detection']

const SHORTEST_AXIS_MS = 10_000

const isFault = ({ kind }: Mark): boolean => kind === 'silenced' || kind === 'killed' || kind === 'split'

/** The axis that phi and the heartbeats share. Time counts from the fault, or back from now. */
function timeAxis(
  { phi }: Detection,
  fault: Mark | undefined,
): Required<Omit<Axis, 'ticks'>> & { origin: number } {
  const [first, last] = [phi[0]?.[0] ?? 0, phi.at(-1)?.[0] ?? 0]
  const origin = fault?.at ?? last
  const min = Math.min(first - origin, fault === undefined ? -SHORTEST_AXIS_MS : 0)
  const max = fault === undefined ? 0 : Math.max(last - origin, min + SHORTEST_AXIS_MS)
  return { origin, min, max, format: (ms) => (ms === 0 && fault === undefined ? 'now' : `${ms / 1_000} s`) }
}

function drawPhi(detection: Detection, fault: Mark | undefined, height: number): SVGElement {
  const { phi, marks, threshold } = detection
  const time = timeAxis(detection, fault)
  const { origin, min, max } = time
  const [last, top] = [phi.at(-1)?.[0] ?? 0, 2 * threshold]
  const up = { max: top, ticks: [0, threshold, top], format: (value: number) => `phi ${value}` }
  const { root, x, y } = chart('Phi over time', height, time, up)
  const statuses = marks.filter((mark) => !isFault(mark))
  for (const [n, { at, kind }] of statuses.entries()) {
    const next = statuses[n + 1]?.at ?? last
    const [from, to] = [x(at - origin), x(next - origin)]
    if (kind === 'alive' || to <= from) continue
    root.append(
      svg('rect', { class: `band ${kind}`, x: from, width: to - from, y: y(top), height: y(0) - y(top) }),
    )
    if (to - from > 7 * kind.length)
      root.append(
        svg('text', { class: kind, x: (from + to) / 2, y: y(top) - 7, 'text-anchor': 'middle' }, kind),
      )
  }
  for (const { at, kind } of marks.filter((mark) => isFault(mark) && mark.at - origin >= min)) {
    const left = x(at - origin)
    root.append(
      svg('line', { class: 'fault', x1: left, x2: left, y1: y(0), y2: y(top) }),
      svg('text', { x: left - 4, y: y(top) - 7, 'text-anchor': 'end' }, kind),
    )
  }
  // The line has a gap where no peer measures phi, and stops where it leaves the chart.
  const isOff = (value: number | null | undefined): boolean => typeof value !== 'number' || value > top
  const path = phi.map(([at, value], n) => {
    const before = phi[n - 1]?.[1]
    if (value === null || (isOff(value) && isOff(before))) return ''
    return `${typeof before === 'number' && !isOff(before) ? 'L' : 'M'}${x(at - origin)},${y(value)}`
  })
  root.append(
    svg('line', { class: 'threshold', x1: x(min), x2: x(max), y1: y(threshold), y2: y(threshold) }),
    svg('text', { x: x(min) + 4, y: y(threshold) - 6 }, 'threshold'),
    svg('path', { class: 'curve is-latest', d: path.join('') }),
  )
  return root
}

function currentPhi({ phi, views, threshold }: Detection, hasCrossed: boolean): string {
  const measured = phi.at(-1)?.[1] ?? null
  if (measured !== null) return measured.toFixed(1)
  if (views.dead > 0) return '∞'
  // Suspects are not sampled, and a killed member becomes one without a high phi.
  return views.suspect > 0 && hasCrossed ? `over ${threshold}` : '–'
}

export function drawDetection(detection: Detection): void {
  const { member, phi, marks, views, threshold, rises } = detection
  const unresolved = marks.slice(marks.findLastIndex(({ kind }) => kind === 'alive') + 1)
  const fault = unresolved.find(isFault)
  const since = (at: number | undefined): string =>
    fault === undefined || at === undefined ? '–' : duration(Math.max(0, at - fault.at))
  const after = (kind: Mark['kind']): string => since(unresolved.find((mark) => mark.kind === kind)?.at)
  const crossing = phi.find(
    ([at, value]) => fault !== undefined && at >= fault.at && (value ?? 0) >= threshold,
  )
  const peers = Object.values(views).reduce((sum, n) => sum + n, 0)
  const verdicts = Object.entries(views).flatMap(([status, n]) =>
    n === 0 ? [] : `${status === 'left' ? 'departed' : status} to ${n} of ${peers}`,
  )
  fill(
    byId('panel-detection'),
    html(
      'p',
      { class: 'lead' },
      html('b', {}, member),
      peers === 0 ? ' has no peer that could see it' : ` looks ${verdicts.join(', and ')} peers`,
    ),
    figures(
      ['Phi now', currentPhi(detection, crossing !== undefined)],
      ['Threshold after', since(crossing?.[0])],
      ['Suspect after', after('suspect')],
      ['Dead after', after('dead')],
    ),
    drawPhi(detection, fault, rises.length > 0 ? 140 : 250),
    drawIntervals(detection, timeAxis(detection, fault), rises.length > 0 ? 115 : 160),
    rises.length > 0 && drawRises(rises, threshold),
    note(
      fault?.kind === 'killed'
        ? 'A killed member closes its sockets. With the defaults, its peers notice that without waiting for phi.'
        : `Phi says how overdue a heartbeat is: each step of 1 makes it ten times less likely that a healthy member is this late. The line is the highest phi of the peers that monitor ${member}. To see it adapt, silence a member before and after you add jitter.`,
    ),
  )
}
