import type { View } from '../model.ts'
import { byId, fill, html } from './dom.ts'
import type { Scene } from './scene.ts'
import { icon, SYMBOLS, tally } from './symbols.ts'

/** Explains what is on the stage, and counts the packets that have been drawn so far. */
export function drawLegend({ flights, holdings }: Scene, { members, links }: View['cluster']): void {
  const packets = tally(flights).map(({ kind, packets }) => {
    const { label, meaning } = SYMBOLS[kind]
    return html(
      'li',
      { title: meaning, 'data-kind': kind },
      icon(kind),
      `${label} `,
      html('b', {}, `${packets}`),
    )
  })
  const state = (kind: string, label: string): HTMLElement => html('li', { class: `state ${kind}` }, label)
  const isSeen = (status: string): boolean => members.some(({ liveness }) => liveness === status)
  fill(
    byId('legend'),
    ...packets,
    [...holdings.values()].some(({ isHot }) => isHot) && state('hot', 'hot: still gossips it'),
    flights.length === 0 && holdings.size > 0 && state('written', 'filled: has the latest write'),
    isSeen('suspect') && state('suspect', 'suspect'),
    isSeen('dead') && state('dead', 'dead'),
    flights.length === 0 && state('link', 'heartbeats'),
    links.some(([, , isOverdue]) => isOverdue) && state('link overdue', 'overdue'),
  )
}
