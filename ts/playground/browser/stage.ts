// The picture of the cluster: its members, their heartbeat links, and one moment of a recording.
import type { MemberView, View } from '../model.ts'
import { send } from './api.ts'
import { arrowStep, byId, fill, setAttributes, setText, svg } from './dom.ts'
import { drawFlights } from './flights.ts'
import { layOut, type Place } from './layout.ts'
import { drawLegend } from './legend.ts'
import type { Scene } from './scene.ts'

/** A smaller member shows only its number. */
const NAMED_RADIUS_MIN = 17
/** Captions would cover each other in a crowd. */
const CROWDED_RADIUS = 18
/** Pixels between a member's edge and its caption. */
const CAPTION_GAP = { x: 11, y: 14 }
/** A caption is centered while the horizontal part of its direction is at most this. */
const CENTERED_DX_MAX = 0.2
/** A member whose angle has a smaller sine is in the upper half of the circle, not level with its center. */
const UPPER_HALF_SINE = -0.1

/** The element of each member. It is kept, so that it keeps the focus and moves smoothly. */
const elements = new Map<string, SVGElement>()
let sides = ''

function createMember(name: string): SVGElement {
  const parts = ['heat', 'halo', 'body'].map((part) => svg('circle', { class: part }))
  const texts = [svg('text', { class: 'name' }), svg('text', { class: 'caption' })]
  const element = svg('g', { role: 'button', 'data-member': name }, ...parts, ...texts)
  const select = (): void => void send({ type: 'select', member: name })
  element.addEventListener('click', select)
  element.addEventListener('keydown', (event) => {
    const all = [...elements.values()]
    if (event.key === 'Enter' || event.key === ' ') select()
    else if (arrowStep(event) !== 0) all.at((all.indexOf(element) + arrowStep(event)) % all.length)?.focus()
    else return
    event.preventDefault()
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

/** The classes and the description of what a member has of the recorded write. */
function holdingOf({ name, hasWrite }: MemberView, scene: Scene): { classes: string; text: string } {
  const holding = scene.holdings.get(name)
  if (scene.isPresent ? !hasWrite : holding === undefined)
    return scene.hasMissed
      ? { classes: 'is-missed', text: ', missed by the rumor' }
      : { classes: '', text: '' }
  const { way = null, isHot = false } = holding ?? {}
  return {
    classes: `has-write ${way ?? 'written'}${isHot ? ' is-hot' : ''}`,
    text: `, has the latest write${way === null ? '' : `, ${way}`}${isHot ? ', hot' : ''}`,
  }
}

function textAnchorOf(dx: number): string {
  if (dx > CENTERED_DX_MAX) return 'start'
  if (dx < -CENTERED_DX_MAX) return 'end'
  return 'middle'
}

/** Puts a caption outside the circle if there is room, and otherwise above or below its member. */
function placeCaption(caption: Element, { angle, radius, hasRoom }: Place): void {
  const upOrDown = Math.sin(angle) < UPPER_HALF_SINE ? -1 : 1
  const [dx, dy] = hasRoom ? [Math.cos(angle), Math.sin(angle)] : [0, upOrDown]
  setAttributes(caption, {
    x: dx * (radius + CAPTION_GAP.x),
    y: dy * (radius + CAPTION_GAP.y),
    'text-anchor': textAnchorOf(dx),
  })
}

function drawMember(member: MemberView, place: Place, isSelected: boolean, scene: Scene): void {
  const { name, condition, liveness } = member
  const { x, y, radius, hasRoom } = place
  const element = elements.get(name) ?? createMember(name)
  const [heat, halo, body, label, caption] = element.children as unknown as [
    Element,
    Element,
    Element,
    Element,
    Element,
  ]
  const [status, holding] = [statusOf(member), holdingOf(member, scene)]
  setAttributes(element, {
    class: `member is-${condition} seen-${liveness} ${holding.classes}`,
    tabindex: isSelected ? 0 : -1,
    'aria-pressed': String(isSelected),
    'aria-label': `${name}: ${status || 'alive'}${holding.text}`,
  })
  element.style.transform = `translate(${x}px, ${y}px)`
  setAttributes(heat, { r: radius * 1.12 + 1.5 })
  setAttributes(halo, { r: radius * 1.12 + 3.5 })
  setAttributes(body, { r: radius })
  setText(label, radius < NAMED_RADIUS_MIN ? name.slice(1) : name)
  const role = holding.classes === 'is-missed' ? 'missed' : (scene.captions.get(name) ?? '')
  // A crowd shows a status by its colors alone.
  setText(caption, hasRoom || radius >= CROWDED_RADIUS ? status || role : '')
  placeCaption(caption, place)
}

function drawLinks({ links, members }: View['cluster'], places: ReadonlyMap<string, Place>): void {
  const lines = links.map(([a, b, isOverdue]) => {
    const [from, to] = [places.get(a), places.get(b)]
    const ends = from && to && { x1: from.x, y1: from.y, x2: to.x, y2: to.y }
    return ends && svg('line', { class: isOverdue ? 'overdue' : undefined, ...ends })
  })
  fill(byId('links'), ...lines)
  // Lines cannot follow the moving members, so they appear afterwards.
  const next = members.map(({ side }) => side).join('')
  if (next !== sides && !matchMedia('(prefers-reduced-motion: reduce)').matches)
    byId('links').animate([{ opacity: 0 }, { opacity: 0, offset: 0.6 }], 700)
  sides = next
}

export function drawStage(cluster: View['cluster'], scene: Scene): void {
  const { members, selected, isSplit, isRestarting } = cluster
  const stage = byId('stage')
  const { width, height, places } = layOut(cluster, stage.clientWidth)
  setAttributes(stage, { viewBox: `0 0 ${width} ${height}`, height })
  for (const [name, element] of elements) {
    if (places.has(name)) continue
    element.remove()
    elements.delete(name)
  }
  for (const member of members)
    drawMember(member, places.get(member.name) as Place, member.name === selected, scene)
  drawLinks(cluster, places)
  drawFlights(scene, places)
  drawLegend(scene, cluster)
  stage.classList.toggle('has-recording', scene.flights.length > 0)
  stage.classList.toggle('is-split', isSplit)
  stage.classList.toggle('is-restarting', isRestarting)
}
