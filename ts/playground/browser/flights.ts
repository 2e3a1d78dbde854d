// Draws the packets between the members, and the path on which each member got the write.
import type { Flight } from '../model.ts'
import { byId, fill, svg } from './dom.ts'
import type { Place } from './layout.ts'
import type { Scene } from './scene.ts'
import { kindOf, marker } from './symbols.ts'

/** How far a path bends towards the center, so that it clears the members. Copies take a lane of their own. */
const INWARD = { copy: 0.42, other: 0.6 }
/** A path also keeps to the right, so that a response does not cover its request. */
const RIGHT_OFFSET = 14
/** The distance between a member and the end of a path. */
const GAP = 9
/** The part of its way that a lost packet covers. */
const LOST_AT = 0.55
const FADED_OPACITY = 0.4

type Point = readonly [x: number, y: number]
/** A quadratic Bézier curve. */
type Curve = readonly [start: Point, control: Point, end: Point]

const between = ([ax, ay]: Point, [bx, by]: Point, part: number): Point => [
  ax + (bx - ax) * part,
  ay + (by - ay) * part,
]

function curveOf(from: Place, to: Place, inward: number): Curve {
  const [dx, dy] = [to.x - from.x, to.y - from.y]
  const right = RIGHT_OFFSET / Math.hypot(dx, dy)
  const [x, y] = between([from.x + dx / 2, from.y + dy / 2], between(from.center, to.center, 0.5), inward)
  const control: Point = [x - dy * right, y + dx * right]
  const rim = ({ x, y, radius }: Place, gap: number): Point =>
    between([x, y], control, (radius + gap) / Math.hypot(control[0] - x, control[1] - y))
  return [rim(from, 0), control, rim(to, GAP)]
}

/** The first `part` of a curve as a path, and the transform that puts a marker at its head. */
function cut([start, control, end]: Curve, part: number): { d: string; head: string } {
  const [near, far] = [between(start, control, part), between(control, end, part)]
  const head = between(near, far, part)
  const degrees = (Math.atan2(far[1] - near[1], far[0] - near[0]) * 180) / Math.PI
  return { d: `M${start}Q${near} ${head}`, head: `translate(${head}) rotate(${degrees})` }
}

function drawFlight(
  flight: Flight,
  number: number,
  [from, to]: [Place, Place],
  { atMs, lingerMs }: Scene,
): SVGElement {
  const { role, sentMs, dueMs, isLost } = flight
  const progress = atMs >= dueMs ? 1 : (atMs - sentMs) / (dueMs - sentMs)
  const isCopy = ['pushed', 'pulled', 'repaired', 'redundant'].includes(role)
  const curve = curveOf(from, to, isCopy ? INWARD.copy : INWARD.other)
  const { d, head } = cut(curve, isLost ? Math.min(progress, LOST_AT) : progress)
  const kind = isLost && progress < LOST_AT ? role : kindOf(flight)
  const opacity = 1 - ((1 - FADED_OPACITY) * Math.max(0, atMs - dueMs)) / lingerMs
  const attributes = { class: 'flight', opacity, 'data-flight': number, 'data-kind': kindOf(flight) }
  const ends = { 'data-from': flight.from, 'data-to': flight.to }
  return svg('g', { ...attributes, ...ends }, svg('path', { class: `trail ${role}`, d }), marker(kind, head))
}

export function drawFlights(scene: Scene, places: ReadonlyMap<string, Place>): void {
  const endsOf = (from: string | null, to: string): [Place, Place] | undefined => {
    const [start, end] = [places.get(from ?? ''), places.get(to)]
    return start && end && [start, end]
  }
  const flights = scene.flights.map((flight, number) => {
    const ends = endsOf(flight.from, flight.to)
    return scene.atMs - flight.dueMs < scene.lingerMs && ends && drawFlight(flight, number, ends, scene)
  })
  const deliveries = [...scene.holdings].map(([member, { from, way }]) => {
    const ends = endsOf(from, member)
    if (ends === undefined) return undefined
    const { d, head } = cut(curveOf(...ends, INWARD.copy), 1)
    const arrow = svg('path', { class: 'arrow', d: 'M-1-3.5 7 0-1 3.5z', transform: head })
    return svg('g', { class: `delivery ${way}` }, svg('path', { d }), arrow)
  })
  fill(byId('flights'), ...flights)
  fill(byId('deliveries'), ...deliveries)
  byId('stage').classList.toggle('is-busy', flights.some(Boolean))
}
