import type { Repair, TreeNode, Walk, WalkPacket } from '../model.ts'
import { byId, fill, html, note, panelWidth, setAttributes, setText } from './dom.ts'
import { count, exactBytes } from './format.ts'
import { drawTrees, equalRootAt, hiddenSubtrees, LEAF_LEVEL } from './merkle-drawing.ts'
import type { Player } from './player.ts'

const KEYS_NAMED_MAX = 3
const INVITATION =
  'The Merkle trees appear here when a repair moves a key. To cause one, add the sample keys under Replicas, split the cluster, write on both sides, and heal a few seconds later. Or play the story “Split and heal”.'

/** What is on the page, which changes far less often than the stage. */
let drawn: { walk: Walk | null; outcome: string; position: number; width: number } | undefined

/** Names the keys that a packet has repaired, and counts its other records. */
function describeRecords(walk: Walk, { records }: WalkPacket, step: number): string {
  const repaired = walk.keys.filter((key) => key.step === step)
  const parts =
    repaired.length > KEYS_NAMED_MAX
      ? [count(repaired.length, 'key')]
      : repaired.map(({ key }) => `the key “${key}”`)
  const redundant = records - repaired.length
  if (redundant > 0) parts.push(count(redundant, 'outdated or repeated version'))
  return `sends ${parts.join(', ')}`
}

function describe(walk: Walk, packet: WalkPacket, step: number): string {
  const { kinds, digests, differing, listed, offered, requested, records, isLost } = packet
  const place = walk.nodes.length > 1 ? ' under the nodes that differ' : ''
  const parts = [
    kinds.includes('walk') && `sends the digests of ${count(digests, 'node')}`,
    differing > 0 && `finds that ${differing} ${differing === 1 ? 'differs' : 'differ'}`,
    differing > 0 && digests > 0 && `sends the ${digests} digests below`,
    listed !== null && `lists its ${count(listed, 'key')}${place}`,
    records > 0 && describeRecords(walk, packet, step),
    offered > 0 && `offers ${count(offered, 'key')}`,
    requested > 0 && `requests ${count(requested, 'key')}`,
  ].filter(Boolean)
  return `${parts.join(', and ') || 'finds no difference'}${isLost ? ' (lost)' : ''}`
}

/** Lists the packets as buttons. Existing ones are kept, so that they keep the focus. */
function drawPackets(walk: Walk | null, player: Player): void {
  const [list, packets] = [byId('walk'), walk?.packets ?? []]
  while (list.children.length > packets.length) list.lastChild?.remove()
  for (const [at, packet] of packets.entries()) {
    if (at === list.children.length) {
      const button = html('button', { type: 'button' })
      button.addEventListener('click', () => player.seek(at + 1))
      list.append(html('li', {}, button))
    }
    fill(
      list.children[at]?.firstChild as HTMLElement,
      html('b', {}, `${packet.from} → ${packet.to}`),
      html('span', {}, walk && describe(walk, packet, at + 1)),
      html('span', { class: 'size' }, exactBytes(packet.bytes)),
    )
  }
}

/** Whether a leaf differs, although this session has moved no key of it. */
function hasUnrepairedLeaf({ nodes, keys }: Walk): boolean {
  const isRepaired = (node: TreeNode): boolean =>
    keys.some(({ level, index }) => level === node.level && index === node.index)
  return nodes.some((node) => node.level === LEAF_LEVEL && node.verdict?.differs && !isRepaired(node))
}

function explain(walk: Walk, width: number): string {
  const hidden = hiddenSubtrees(walk, width)
  return [
    walk.nodes.length === 1
      ? 'A member with at most 220 keys lists them all, including the internal ones, without a walk. Add the sample keys to see one.'
      : 'A digest covers all keys below its node, so equal nodes are never opened.',
    hasUnrepairedLeaf(walk) &&
      'Where a leaf differs but no key crosses, that key arrives from another peer or in a later repair.',
    hidden > 0 && `The drawing omits the children of ${count(hidden, 'more node')}.`,
    walk.omitted > 0 && `The list omits the last ${count(walk.omitted, 'datagram')}.`,
  ]
    .filter(Boolean)
    .join(' ')
}

/** Explains why the last heal has led to no walk. Empty before a heal. */
function describeHeal(repair: Repair | null): string {
  if (repair === null) return ''
  if (repair.durationMs === null)
    return 'The network has healed. Waiting for gossip or a repair to move a key…'
  return repair.keysMoved === 0 && repair.differences.length === 0
    ? 'No key differed after the split, so there was nothing to repair.'
    : 'Gossip delivered the writes after the heal, so there was nothing left to repair. Keep the split for longer, until gossip has given up.'
}

function describeRoots(walk: Walk, step: number): HTMLElement {
  const root = equalRootAt(walk, step)
  if (root === undefined) {
    const isLast = step >= walk.packets.length
    return html(
      'p',
      {},
      isLast ? 'The roots still differ, until the other keys arrive.' : 'The roots differ.',
    )
  }
  const digest = html('code', { title: root }, root.slice(0, 8))
  return html('p', {}, 'Afterwards, ', html('b', {}, 'both roots are equal'), ': ', digest)
}

export function drawMerkle(walk: Walk | null, repair: Repair | null, player: Player): void {
  const [{ position }, width] = [player, panelWidth()]
  const outcome = walk === null ? describeHeal(repair) : ''
  if (
    drawn?.walk === walk &&
    drawn.outcome === outcome &&
    drawn.position === position &&
    drawn.width === width
  )
    return
  if (drawn?.walk !== walk) drawPackets(walk, player)
  drawn = { walk, outcome, position, width }
  setText(byId('walk-note'), walk === null ? '' : explain(walk, width))
  if (walk === null)
    return void fill(byId('trees'), outcome !== '' && html('p', {}, outcome), note(INVITATION))
  for (const [at, button] of [...byId('walk').querySelectorAll('button')].entries())
    setAttributes(button, {
      'aria-current': String(at + 1 === position),
      class: at < position ? '' : 'is-ahead',
    })
  const { requester, responder, keys, packets, omitted, bytes } = walk
  const cost = ` with ${count(packets.length + omitted, 'datagram')}, ${exactBytes(bytes)} in all`
  const lead = html(
    'p',
    {},
    `${requester} and ${responder} repaired `,
    html('b', {}, count(keys.length, 'key')),
    cost,
  )
  fill(byId('trees'), lead, drawTrees(walk, position, width), describeRoots(walk, position))
}
