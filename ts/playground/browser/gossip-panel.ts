import { assignment, hasRounds, type Spread, type StyleResult, type View } from '../model.ts'
import { type Axis, type Chart, chart } from './chart.ts'
import { drawComparison } from './comparison-table.ts'
import { byId, type Child, figures, fill, html, note, setAttributes, svg, table } from './dom.ts'
import { count, duration, exactBytes, STYLE_LABELS } from './format.ts'
import { icon, SYMBOLS, tally } from './symbols.ts'

/** How the members got one write. */
type Curve = Pick<StyleResult, 'settings' | 'members' | 'arrivalsMs'>

/** The line in the chart that marks the moment on the stage. */
let playhead: { line: SVGElement; x: Chart['x']; maxMs: number } | undefined

const lastArrival = ({ arrivalsMs }: Curve): number => arrivalsMs.at(-1) ?? 0

/** Counts in rounds if all curves have the same. */
function timeAxis(curves: readonly Curve[]): Axis & { unit: string } {
  const max = 1.12 * Math.max(400, ...curves.map(lastArrival))
  const intervals = new Set(
    curves.flatMap(({ settings }) => (hasRounds(settings) ? settings.intervalMs : [])),
  )
  const [intervalMs] = intervals
  if (intervalMs === undefined || intervals.size > 1)
    return { max, unit: 'time', format: (ms) => (max < 1_000 ? `${ms} ms` : `${ms / 1_000} s`) }
  const everyMs = intervalMs * Math.ceil(max / intervalMs / 12)
  const ticks = Array.from({ length: Math.floor(max / everyMs) + 1 }, (_, n) => n * everyMs)
  return { max, ticks, unit: 'round', format: (ms) => `${ms / intervalMs}` }
}

function drawCurves(curves: readonly Curve[], latest: Curve | undefined, height: number): SVGElement {
  const time = timeAxis(curves)
  const title = `Members that have the write, by ${time.unit}`
  const share = { max: 1, ticks: [0, 0.5, 1], format: (part: number) => `${100 * part}%` }
  const { root, x, y } = chart(title, height, time, share)
  playhead = {
    line: svg('line', { class: 'playhead', y1: y(0), y2: y(1), visibility: 'hidden' }),
    x,
    maxMs: time.max,
  }
  root.append(svg('text', { class: 'title', x: 0, y: 11 }, title), playhead.line)
  for (const curve of curves) {
    const { settings, members, arrivalsMs } = curve
    const steps = arrivalsMs.map((ms, at) => `H${x(ms)}V${y((at + 1) / members)}`).join('')
    const kind = `curve style-${settings.style}`
    const end = { cx: x(lastArrival(curve)), cy: y(arrivalsMs.length / members) }
    root.append(
      svg('path', { class: curve === latest ? `${kind} is-latest` : kind, d: `M${x(0)},${y(0)}${steps}` }),
      svg('circle', { class: `dot style-${settings.style}`, r: 3.5, ...end }),
    )
  }
  return root
}

/** Moves the chart's line to this moment of the latest write, or hides it. */
export function drawPlayhead(atMs: number | null): void {
  if (playhead === undefined) return
  const x = playhead.x(atMs ?? 0)
  setAttributes(playhead.line, {
    x1: x,
    x2: x,
    visibility: atMs === null || atMs > playhead.maxMs ? 'hidden' : 'visible',
  })
}

function describe(spread: Spread): Child[] {
  const { writer, key, value, settings, receipts, members, bytes, copies, isShared } = spread
  const what = html('code', {}, value === null ? key : assignment(key, value))
  const lastMs = receipts.at(-1)?.atMs ?? 0
  const action = `${writer} ${value === null ? 'deleted' : 'wrote'} `
  return [
    html('p', { class: 'lead' }, action, what, ` and spread it by ${STYLE_LABELS[settings.style]}`),
    figures(
      ['Members reached', `${receipts.length} of ${members}`],
      hasRounds(settings)
        ? ['Rounds', (lastMs / settings.intervalMs).toFixed(1)]
        : ['Last arrival', duration(lastMs)],
      ['Copies sent', String(copies)],
      ['Bytes sent', exactBytes(bytes)],
    ),
    isShared && note('These bytes include other gossip, which has shared the datagrams of this write.'),
  ]
}

function drawPackets({ flights, omitted }: Spread): Child[] {
  const rows = tally(flights).map(({ kind, packets, bytes }) => {
    const { label, meaning } = SYMBOLS[kind]
    const name = html('span', {}, icon(kind), label, html('span', { class: 'meaning' }, meaning))
    return [name, String(packets), exactBytes(bytes)]
  })
  return [
    rows.length > 0 && table('numbers packets', ['Datagrams of this write', 'Count', 'Bytes'], rows),
    omitted > 0 &&
      note(`The recording is full: ${count(omitted, 'more datagram')} count only in the totals.`),
  ]
}

export function drawGossip({ latest, byStyle }: View['gossip']): void {
  // Rounds and hops do not share an axis.
  const inRounds = latest === null || hasRounds(latest.settings)
  const others = byStyle.filter(
    ({ settings }) => settings.style !== latest?.settings.style && hasRounds(settings) === inRounds,
  )
  const current =
    latest === null ? undefined : { ...latest, arrivalsMs: latest.receipts.map(({ atMs }) => atMs) }
  const isComparing = byStyle.some(({ settings }) => hasRounds(settings))
  const invitation = html(
    'p',
    { class: 'lead' },
    'Choose a style, press ',
    html('b', {}, 'Write'),
    ', and watch.',
  )
  fill(
    byId('spread'),
    ...(latest === null ? [invitation] : describe(latest)),
    drawCurves(current === undefined ? others : [...others, current], current, isComparing ? 138 : 240),
    ...(isComparing ? drawComparison(byStyle) : []),
    ...(latest === null ? [] : drawPackets(latest)),
  )
}
