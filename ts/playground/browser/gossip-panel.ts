import type { Spread, View } from '../model.js'
import { chart } from './chart.js'
import { byId, figures, fill, html, note, svg, table } from './dom.js'
import { bytes, duration, MODE_LABELS } from './format.js'

const FIGURES = ['Members reached', 'Last arrival', 'Bytes sent', 'Copies sent']

const lastArrival = ({ arrivalsMs }: Spread): number => arrivalsMs.at(-1) ?? 0

function costOf({ cost }: Spread, show: (cost: { bytes: number; copies: number }) => string): string {
  return cost === 'measuring' ? '…' : cost === 'unknown' ? '–' : show(cost)
}

function drawCurves(spreads: readonly Spread[], latest: Spread | null, height: number): SVGElement {
  const max = 1.12 * Math.max(400, ...spreads.map(lastArrival))
  const { root, x, y } = chart(
    'Share of the members that have the write, over time',
    height,
    { max, format: (ms) => (max < 1_000 ? `${ms} ms` : `${ms / 1_000} s`) },
    { max: 1, ticks: [0, 0.5, 1], format: (share) => `${100 * share}%` },
  )
  root.append(svg('text', { x: x(0), y: 11 }, 'Members that have the write'))
  for (const spread of spreads) {
    const steps = spread.arrivalsMs.map((ms, at) => `H${x(ms)}V${y((at + 1) / spread.members)}`).join('')
    const kind = `curve mode-${spread.mode}`
    const end = { cx: x(lastArrival(spread)), cy: y(spread.arrivalsMs.length / spread.members) }
    root.append(
      svg('path', { class: spread === latest ? `${kind} is-latest` : kind, d: `M${x(0)},${y(0)}${steps}` }),
      svg('circle', { class: `dot mode-${spread.mode}`, r: 3.5, ...end }),
    )
  }
  return root
}

function describe(latest: Spread): HTMLElement[] {
  const { writer, key, value, arrivalsMs, members } = latest
  const what = html('code', {}, value === null ? key : `${key} = ${value}`)
  const values = [
    `${arrivalsMs.length} of ${members}`,
    duration(lastArrival(latest)),
    costOf(latest, (cost) => `≈ ${bytes(cost.bytes)}`),
    costOf(latest, (cost) => String(cost.copies)),
  ]
  return [
    html('p', { class: 'lead' }, `${writer} ${value === null ? 'deleted' : 'wrote'} `, what),
    figures(...FIGURES.map((label, at): [string, string] => [label, values[at] ?? '–'])),
  ]
}

function explainCost({ cost }: Spread, isComparing: boolean): string {
  if (cost === 'unknown')
    return 'The cost is unknown, because a fault, a join or another write overlapped with this one.'
  const method = 'Bytes are all traffic until gossip stops, less heartbeats and polls.'
  if (cost !== 'measuring' && cost.repeats > 0) return `${method} Retransmissions: ${cost.repeats}.`
  return isComparing ? method : `${method} To compare modes, change the mode below and write again.`
}

export function drawGossip({ latest, byMode }: View['gossip']): void {
  const rows = byMode.map((spread) => [
    html('span', { class: `swatch mode-${spread.mode}` }, MODE_LABELS[spread.mode]),
    String(spread.members),
    duration(spread.delayMs),
    duration(lastArrival(spread)),
    costOf(spread, (cost) => bytes(cost.bytes)),
    costOf(spread, (cost) => String(cost.copies)),
  ])
  const curves = [...byMode.filter(({ mode }) => mode !== latest?.mode), ...(latest === null ? [] : [latest])]
  const isComparing = byMode.some(({ mode }) => mode !== latest?.mode)
  const blank = [
    html('p', { class: 'lead' }, 'Press ', html('b', {}, 'Write'), ', and watch the key spread.'),
    figures(...FIGURES.map((label): [string, string] => [label, '–'])),
  ]
  fill(
    byId('panel-gossip'),
    ...(latest === null ? blank : describe(latest)),
    drawCurves(curves, latest, isComparing ? 170 : 285),
    isComparing &&
      table('numbers', ['Latest write by mode', 'Members', 'Delay', 'Reached all', 'Bytes', 'Copies'], rows),
    latest !== null && note(explainCost(latest, isComparing)),
  )
}
