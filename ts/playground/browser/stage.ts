// The picture of the cluster: its members on a circle, or on two circles during a split.
import type { MemberView, View } from '../model.js'
import { send } from './api.js'
import { byId, fill, setAttributes, setText, svg } from './dom.js'
import { duration } from './format.js'

const [WIDTH, HEIGHT] = [640, 372]
/** Circles with more members have no room for arrival times. */
const TIMED_MEMBERS_MAX = 12

interface Place {
  x: number
  y: number
  angle: number
  radius: number
  isCrowded: boolean
}

/** The element of each member. It is kept, so that it keeps the focus and moves smoothly. */
const elements = new Map<string, SVGElement>()
let layout = ''

function placesOf({ members, isSplit }: View['cluster']): Map<string, Place> {
  const places = new Map<string, Place>()
  for (const side of [0, 1]) {
    const own = members.filter((member) => member.side === side)
    const center = isSplit ? WIDTH * (side === 0 ? 0.25 : 0.75) : WIDTH / 2
    const orbit = own.length === 1 ? 0 : isSplit ? (own.length > 6 ? 112 : 88) : own.length > 12 ? 152 : 134
    const radius =
      own.length === 1 ? 25 : Math.min(own.length > 8 ? 20 : 25, (0.42 * 2 * Math.PI * orbit) / own.length)
    for (const [at, { name }] of own.entries()) {
      const angle = (2 * Math.PI * at) / own.length - Math.PI / 2
      const [x, y] = [center + orbit * Math.cos(angle), HEIGHT / 2 + orbit * Math.sin(angle)]
      places.set(name, { x, y, angle, radius, isCrowded: own.length > TIMED_MEMBERS_MAX / (isSplit ? 2 : 1) })
    }
  }
  return places
}

function createMember(name: string): SVGElement {
  const parts = [svg('circle', { class: 'halo' }), svg('circle', { class: 'body' })]
  const texts = [svg('text', { class: 'name' }, name), svg('text', { class: 'caption' })]
  const element = svg('g', { role: 'button', tabindex: 0, 'data-member': name }, ...parts, ...texts)
  const select = (): void => void send({ type: 'select', member: name })
  element.addEventListener('click', select)
  element.addEventListener('keydown', (event) => {
    if (event.key !== 'Enter' && event.key !== ' ') return
    event.preventDefault()
    select()
  })
  elements.set(name, element)
  byId('members').append(element)
  return element
}

/** What the user did to a member and what its peers believe, unless both are ordinary. */
function statusOf({ condition, liveness }: MemberView): string {
  const words = new Set<string | null>([condition, liveness])
  for (const ordinary of ['running', 'alive', null]) words.delete(ordinary)
  return [...words].join(', ')
}

function drawMember(member: MemberView, place: Place, isSelected: boolean, isSplit: boolean): void {
  const { name, condition, liveness, hasWrite, arrivalMs } = member
  const { x, y, angle, radius, isCrowded } = place
  const element = elements.get(name) ?? createMember(name)
  const [halo, body, label, caption] = element.children as unknown as [Element, Element, Element, Element]
  const status = statusOf(member)
  setAttributes(element, {
    class: `member is-${condition} seen-${liveness}${hasWrite ? ' has-write' : ''}`,
    'aria-pressed': String(isSelected),
    'aria-label': `${name}: ${status || 'alive'}${hasWrite ? ', has the latest write' : ''}`,
  })
  element.style.transform = `translate(${x}px, ${y}px)`
  setAttributes(halo, { r: radius + 4 })
  setAttributes(body, { r: radius })
  setAttributes(label, { 'font-size': Math.min(14, radius * 0.72) })
  const timing = arrivalMs === null || isCrowded ? '' : arrivalMs === 0 ? 'writer' : duration(arrivalMs)
  // A crowded side shows a status by its colors alone.
  setText(caption, isSplit && isCrowded ? '' : status || timing)
  // In a split there is no room beside a member.
  const [dx, dy] = isSplit ? [0, Math.sin(angle) < -0.1 ? -1 : 1] : [Math.cos(angle), Math.sin(angle)]
  const anchor = dx > 0.2 ? 'start' : dx < -0.2 ? 'end' : 'middle'
  setAttributes(caption, { x: dx * (radius + 12), y: dy * (radius + 15), 'text-anchor': anchor })
}

export function drawStage(cluster: View['cluster']): void {
  const { members, links, selected, isSplit, isRestarting } = cluster
  const places = placesOf(cluster)
  for (const [name, element] of elements) {
    if (places.has(name)) continue
    element.remove()
    elements.delete(name)
  }
  for (const member of members)
    drawMember(member, places.get(member.name) as Place, member.name === selected, isSplit)
  const lines = links.map(([a, b, isOverdue]) => {
    const [from, to] = [places.get(a), places.get(b)]
    const ends = from && to && { x1: from.x, y1: from.y, x2: to.x, y2: to.y }
    return ends && svg('line', { class: isOverdue ? 'overdue' : undefined, ...ends })
  })
  fill(byId('links'), ...lines)
  // Lines cannot follow the moving members, so they appear afterwards.
  const next = members.map(({ side }) => side).join('')
  if (next !== layout)
    byId('links').animate([{ opacity: 0 }, { opacity: 0, offset: 0.6 }, { opacity: 1 }], 700)
  layout = next
  byId('stage').classList.toggle('is-split', isSplit)
  byId('stage').classList.toggle('is-restarting', isRestarting)
}
