// How each kind of packet looks, and what it is called. The shapes differ too, for viewers who cannot tell the colors apart.
import type { Flight, Role } from '../model.ts'
import { svg } from './dom.ts'

/** The shapes point to the right. */
const DISC = 'M-5.5 0a5.5 5.5 0 1 0 11 0a5.5 5.5 0 1 0-11 0'
const SQUARE = 'M-4.5-4.5h9v9h-9z'
const CROSS = 'M-4-4 4 4M-4 4 4-4'

export const SYMBOLS: Readonly<Record<Role | 'lost', { label: string; meaning: string; shape: string }>> = {
  pushed: { label: 'pushed', meaning: 'the write, on the initiative of its sender', shape: DISC },
  pulled: { label: 'pulled', meaning: 'the write, on the initiative of its receiver', shape: SQUARE },
  repaired: {
    label: 'repaired',
    meaning: 'the write, sent by anti-entropy',
    shape: 'M-6 0-3-5.2H3L6 0 3 5.2H-3z',
  },
  redundant: { label: 'redundant', meaning: 'a copy for a member that has one', shape: DISC },
  summary: {
    label: 'summary',
    meaning: '“I have this”, with only an ID',
    shape: 'M-5.5 0 0-5.5 5.5 0 0 5.5z',
  },
  request: { label: 'request', meaning: '“send me this ID”', shape: 'M-4.5-5 5.5 0-4.5 5z' },
  poll: { label: 'poll', meaning: '“is there anything new?”', shape: 'M-2.5-4.5 3 0-2.5 4.5' },
  ack: {
    label: 'ack',
    meaning: 'confirms a copy or a summary',
    shape: 'M-2.5 0a2.5 2.5 0 1 0 5 0a2.5 2.5 0 1 0-5 0',
  },
  compare: { label: 'comparison', meaning: 'digests or a list of anti-entropy', shape: SQUARE },
  lost: { label: 'lost', meaning: 'any of these that did not arrive', shape: CROSS },
}

export type Kind = keyof typeof SYMBOLS

/** A lost packet counts only as lost, so that the kinds add up to all packets. */
export const kindOf = ({ role, isLost }: Flight): Kind => (isLost ? 'lost' : role)

export const marker = (kind: Kind, transform?: string): SVGElement =>
  svg('path', { class: `marker ${kind}`, d: SYMBOLS[kind].shape, transform })

export const icon = (kind: Kind): SVGElement =>
  svg('svg', { class: 'icon', viewBox: '-7 -7 14 14', 'aria-hidden': 'true' }, marker(kind))

/** The number and bytes of the packets of each kind that occurs. */
export function tally(flights: readonly Flight[]): { kind: Kind; packets: number; bytes: number }[] {
  return (Object.keys(SYMBOLS) as Kind[]).flatMap((kind) => {
    const own = flights.filter((flight) => kindOf(flight) === kind)
    const bytes = own.reduce((sum, flight) => sum + flight.bytes, 0)
    return own.length === 0 ? [] : { kind, packets: own.length, bytes }
  })
}
