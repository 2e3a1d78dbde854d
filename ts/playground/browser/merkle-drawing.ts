// Draws the two Merkle trees of a session. The requester's hangs from the top, and the responder's stands on the
// bottom, so that their leaves face each other and the keys cross between them.
import { FANOUT, type TreeNode, type Walk } from '../model.ts'
import { svg } from './dom.ts'
import { count } from './format.ts'

const HEIGHT = 340
const ROOT = { width: 96, height: 22 }
const NODE_HEIGHT = 16
/** The distance of each level from the outer edge of its tree. The playground's state needs no deeper one. */
const LEVEL_TOPS = [1, 50, 100] as const
export const LEAF_LEVEL = LEVEL_TOPS.length - 1
const LEAF_WIDTH = { min: 5, max: 15 }
/** A narrower node shows its result only by its color. */
const SIGNED_WIDTH = { same: 16, differs: 9 }
const GROUP_GAP = 14
/** The rows in which the names of keys alternate between the trees. */
const LABEL_ROWS = [-24, 0, 24] as const
const LABEL_LENGTH_MAX = 14
const LABEL = { height: 20, padding: 7 }
/** `offsetShare` is the distance from the middle of the leaf, as a share of its width. */
const ARROW = { gap: 3, barbLength: 7, barbWidth: 4, offsetShare: 1 / 6 }
const CHARACTER_WIDTH = 7.6

type Side = 'requester' | 'responder'

interface Box {
  node: TreeNode
  x: number
  width: number
}

const middleOf = ({ x, width }: Box): number => x + width / 2
const heightOf = ({ node }: Box): number => (node.level === 0 ? ROOT.height : NODE_HEIGHT)
const topOf = ({ node }: Box): number => LEVEL_TOPS[node.level] ?? 0
/** Converts a distance from the outer edge of a tree to a coordinate. */
const yOf = (side: Side, distance: number): number => (side === 'requester' ? distance : HEIGHT - distance)

const childrenOf = (walk: Walk, { level, index }: TreeNode): TreeNode[] =>
  walk.nodes.filter((node) => node.level === level + 1 && Math.floor(node.index / FANOUT) === index)

/** The nodes below the root whose children were compared too. */
const openedNodes = (walk: Walk): TreeNode[] =>
  walk.nodes
    .filter((node) => node.level === 1 && childrenOf(walk, node).length > 0)
    .sort((a, b) => a.index - b.index)

const groupsMax = (width: number): number =>
  Math.max(1, Math.floor(width / (FANOUT * LEAF_WIDTH.min + GROUP_GAP)))

/** The subtrees that were compared, but do not fit in the drawing. */
export const hiddenSubtrees = (walk: Walk, width: number): number =>
  Math.max(0, openedNodes(walk).length - groupsMax(width))

/** Places all nodes of the whole session, so that nothing moves while it is played. */
function layOut(walk: Walk, width: number): Map<TreeNode, Box> {
  const boxes: Box[] = []
  for (const node of walk.nodes) {
    if (node.level === 0) boxes.push({ node, x: (width - ROOT.width) / 2, width: ROOT.width })
    if (node.level === 1) boxes.push({ node, x: (node.index * width) / FANOUT, width: width / FANOUT })
  }
  const opened = openedNodes(walk).slice(0, groupsMax(width))
  const slot = width / opened.length
  const leafWidth = Math.min(LEAF_WIDTH.max, (slot - GROUP_GAP) / FANOUT)
  for (const [at, parent] of opened.entries()) {
    const left = (at + 0.5) * slot - (FANOUT * leafWidth) / 2
    for (const node of childrenOf(walk, parent))
      boxes.push({ node, x: left + (node.index % FANOUT) * leafWidth, width: leafWidth })
  }
  return new Map(boxes.map((box) => [box.node, box]))
}

function verdictAt({ verdict }: TreeNode, step: number): 'open' | 'same' | 'differs' {
  if (verdict === undefined || verdict.step > step) return 'open'
  return verdict.differs ? 'differs' : 'same'
}

/** A member takes part in a node once it has sent its digest, or has compared the other member's. */
const isShown = (node: TreeNode, side: Side, step: number): boolean =>
  node.step <= step && (node[side] !== undefined || verdictAt(node, step) !== 'open')

/** The root that both members have after the last packet. Undefined at earlier steps, or while the roots differ. */
export const equalRootAt = (walk: Walk, step: number): string | undefined =>
  step >= walk.packets.length ? walk.equalRoot : undefined

function drawNode(walk: Walk, box: Box, side: Side, step: number): SVGElement {
  const { node, x, width } = box
  const isRepaired = node.level === 0 && equalRootAt(walk, step) !== undefined
  const [owner, verdict, height, digest] = [walk[side], verdictAt(node, step), heightOf(box), node[side]]
  const y = Math.min(yOf(side, topOf(box)), yOf(side, topOf(box) + height))
  const gap = width > 12 ? 1.5 : 0.6
  const sent =
    digest === undefined ? `${owner} compared its own digest` : `${owner} sent the digest ${digest}`
  const sign = {
    open: '',
    same: width > SIGNED_WIDTH.same ? '=' : '',
    differs: width > SIGNED_WIDTH.differs ? '≠' : '',
  }
  const ofRoot = isRepaired ? 'The roots are equal after the repair' : 'The roots differed in a heartbeat'
  const label = node.level === 0 ? `root of ${owner}` : sign[verdict]
  return svg(
    'g',
    {
      class: `node is-${isRepaired ? 'repaired' : verdict}`,
      'data-side': side,
      'data-level': node.level,
      'data-index': node.index,
    },
    svg('title', {}, node.level === 0 ? ofRoot : sent),
    svg('rect', { x: x + gap, y, width: width - 2 * gap, height, rx: Math.min(4, width / 5) }),
    svg('text', { x: middleOf(box), y: y + height / 2 }, label),
  )
}

function drawTree(walk: Walk, boxes: Map<TreeNode, Box>, side: Side, step: number): SVGElement[] {
  const shown = [...boxes.values()].filter(({ node }) => isShown(node, side, step))
  const edges = shown.flatMap((parent) =>
    childrenOf(walk, parent.node).flatMap((node) => {
      const child = boxes.get(node)
      if (child === undefined || !isShown(node, side, step)) return []
      const from = { x1: middleOf(parent), y1: yOf(side, topOf(parent) + heightOf(parent)) }
      const to = { x2: middleOf(child), y2: yOf(side, topOf(child)) }
      return svg('line', { class: `edge is-${verdictAt(node, step)}`, ...from, ...to })
    }),
  )
  return [...edges, ...shown.map((box) => drawNode(walk, box, side, step))]
}

function labelOf(keys: Walk['keys']): string {
  const [first] = keys
  if (first === undefined || keys.length > 1) return count(keys.length, 'key')
  const characters = [...first.key]
  return characters.length > LABEL_LENGTH_MAX
    ? `${characters.slice(0, LABEL_LENGTH_MAX - 1).join('')}…`
    : first.key
}

/** The keys of one leaf that are sent to one side, in the whole session. */
interface Transfer {
  box: Box
  to: Side
  keys: Walk['keys']
}

function transfersOf(walk: Walk, boxes: Map<TreeNode, Box>): Transfer[] {
  const transfers: Transfer[] = []
  for (const box of boxes.values()) {
    const { level, index } = box.node
    const ofLeaf = walk.keys.filter((key) => key.level === level && key.index === index)
    for (const to of ['requester', 'responder'] as const) {
      const keys = ofLeaf.filter((key) => key.to === walk[to])
      if (keys.length > 0) transfers.push({ box, to, keys })
    }
  }
  return transfers
}

/** The two directions run side by side. */
function arrowX({ box, to }: Transfer): number {
  const offset = box.width * ARROW.offsetShare
  return to === 'requester' ? middleOf(box) - offset : middleOf(box) + offset
}

function drawArrow(transfer: Transfer): SVGElement {
  const { box, to } = transfer
  const x = arrowX(transfer)
  const distance = topOf(box) + heightOf(box) + ARROW.gap
  const tip = yOf(to, distance)
  const barb = yOf(to, distance + ARROW.barbLength)
  const shaft = `M${x},${HEIGHT - tip}V${tip}`
  const head = `M${x - ARROW.barbWidth},${barb}L${x},${tip}L${x + ARROW.barbWidth},${barb}`
  return svg('path', { d: shaft + head })
}

/** Draws text in a pill around a point, and moves it sideways as far as it must to fit in `width`. */
function drawLabel(text: string, x: number, y: number, width: number): SVGElement[] {
  const half = (text.length * CHARACTER_WIDTH) / 2 + LABEL.padding
  const center = Math.min(Math.max(x, half), width - half)
  const radius = LABEL.height / 2
  return [
    svg('rect', { x: center - half, y: y - radius, width: 2 * half, height: LABEL.height, rx: radius }),
    svg('text', { x: center, y }, text),
  ]
}

/** An arrow between the two trees for each leaf and direction in which keys have been sent. */
function drawTransfers(walk: Walk, boxes: Map<TreeNode, Box>, step: number, width: number): SVGElement[] {
  const transfers = transfersOf(walk, boxes)
  // Many arrows leave no room for names.
  const isLabelled = transfers.length <= 2 * LABEL_ROWS.length
  const rows = transfers.length === 1 ? [0] : LABEL_ROWS
  return transfers.flatMap((transfer, at) => {
    const sent = transfer.keys.filter((key) => key.step <= step)
    if (sent.length === 0) return []
    const y = HEIGHT / 2 + (rows[at % rows.length] ?? 0)
    const label = isLabelled ? drawLabel(labelOf(sent), arrowX(transfer), y, width) : []
    return svg('g', { class: 'transfer' }, drawArrow(transfer), ...label)
  })
}

/** Draws what the first `step` packets of a session have revealed. */
export function drawTrees(walk: Walk, step: number, width: number): SVGElement {
  const boxes = layOut(walk, width)
  const label = `The Merkle trees of ${walk.requester} and ${walk.responder}. The list below describes each step`
  return svg(
    'svg',
    { class: 'trees', viewBox: `0 0 ${width} ${HEIGHT}`, role: 'img', 'aria-label': label },
    ...drawTree(walk, boxes, 'requester', step),
    ...drawTree(walk, boxes, 'responder', step),
    ...drawTransfers(walk, boxes, step, width),
  )
}
