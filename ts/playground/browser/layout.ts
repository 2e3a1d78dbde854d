// Places the members on a circle, or on two circles during a split. Lengths are CSS pixels.
import type { View } from '../model.ts'

const HEIGHT_MAX = 424
const RADIUS_MAX = { few: 22, many: 18 }
/** The room above and below a circle, for a caption. */
const CAPTION_HEIGHT = 20

export interface Place {
  x: number
  y: number
  radius: number
  /** The center of its circle, and the direction from there. */
  center: readonly [x: number, y: number]
  angle: number
  /** Whether a caption fits beside the member, without covering another one or leaving the stage. */
  hasRoom: boolean
}

export interface Layout {
  width: number
  height: number
  places: Map<string, Place>
}

export function layOut({ members, isSplit }: View['cluster'], width: number): Layout {
  const height = Math.min(HEIGHT_MAX, width + 2 * CAPTION_HEIGHT - 10)
  const places = new Map<string, Place>()
  const sideWidth = isSplit ? width / 2 : width
  const outer = Math.min(sideWidth / 2 - 8, height / 2 - CAPTION_HEIGHT)
  for (const side of [0, 1]) {
    const own = members.filter((member) => member.side === side)
    // Neighbours leave room for their rings between them.
    const share = Math.sin(Math.PI / Math.max(2, own.length)) * 0.8
    const radius = Math.min(own.length > 8 ? RADIUS_MAX.many : RADIUS_MAX.few, (outer * share) / (1 + share))
    const orbit = own.length === 1 ? 0 : outer - radius
    const center = [(side + 0.5) * sideWidth, height / 2] as const
    for (const [at, { name }] of own.entries()) {
      const angle = (2 * Math.PI * at) / own.length - Math.PI / 2
      const [x, y] = [center[0] + orbit * Math.cos(angle), center[1] + orbit * Math.sin(angle)]
      places.set(name, { x, y, radius, center, angle, hasRoom: sideWidth / 2 - outer > 90 })
    }
  }
  return { width, height, places }
}
