import type { Traffic } from '../model.ts'
import { chart } from './chart.ts'
import { bars, byId, figures, fill, html, note, svg } from './dom.ts'
import { bytes, count } from './format.ts'

const SIZES_SHOWN_MAX = 5

function drawHistory(history: Traffic['history']): SVGElement {
  const max = 1.1 * Math.max(200, ...history.map(({ rate }) => rate))
  const { root, x, y } = chart(
    'Bytes that each member sends per second, over time',
    170,
    { min: -Math.max(30, history.length - 1), max: 0, format: (s) => (s === 0 ? 'now' : `${s} s`) },
    { max, format: bytes },
  )
  const left = (n: number): number => x(n + 1 - history.length)
  let labelledAt = Number.NEGATIVE_INFINITY
  for (const [n, { members }] of history.entries()) {
    // Label each size that lasted.
    const isNew = members !== history[n - 1]?.members && members === history[n + 2]?.members
    if (!isNew || left(n) - labelledAt < 76) continue
    labelledAt = left(n)
    root.append(
      svg('line', { class: 'grid', x1: left(n), x2: left(n), y1: y(0), y2: y(max) }),
      svg('text', { x: Math.min(left(n), x(0) - 50), y: y(max) - 7 }, count(members, 'member')),
    )
  }
  const points = history.map(({ rate }, n) => `${left(n)},${y(rate)}`).join(' ')
  root.append(svg('polyline', { class: 'curve is-latest', points }))
  return root
}

export function drawTraffic({ history, idle }: Traffic): void {
  const { members = 0, rate = 0 } = history.at(-1) ?? {}
  const step = Math.ceil(idle.length / SIZES_SHOWN_MAX)
  const sizes = idle.filter((_, n) => (idle.length - 1 - n) % step === 0)
  fill(
    byId('panel-traffic'),
    html('p', { class: 'lead' }, 'What the members send per second, without IP and UDP headers'),
    figures(
      ['Members', String(members)],
      ['Per member', `${bytes(rate)}/s`],
      ['Whole cluster', `${bytes(rate * members)}/s`],
    ),
    drawHistory(history),
    html('h3', {}, 'Idle traffic per member'),
    bars(
      sizes.map((size) => ({
        label: count(size.members, 'member'),
        value: size.rate,
        text: `${bytes(size.rate)}/s`,
      })),
    ),
    sizes.length < 2 &&
      note('Add members to compare. Each size appears once the cluster has been idle for 2 s.'),
  )
}
