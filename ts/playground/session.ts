import type { TapMessage, TapNode, TapRange } from '../native.ts'
import { FANOUT, type TreeNode, type Walk, type WalkPacket } from './model.ts'
import type { Packet } from './wiretap.ts'

/** Maximum packets in the recording of one session. Further ones are only counted. */
const PACKETS_MAX = 400
/** The level of the tree's buckets. */
const LEVEL_MAX = 4
/** An ID has its bucket above this many values of its version's hash. */
const IDS_PER_BUCKET = 2 ** 32
/** What precedes the name of a namespace in a key. */
const NAMESPACE_PREFIX = /^\u{10ffff}{2}hearsay\//u

const indexAt = (level: number, bucket: number): number => Math.floor(bucket / FANOUT ** (LEVEL_MAX - level))
const bucketOf = (id: number): number => Math.floor(id / IDS_PER_BUCKET)
const memberBucket = (member: string, id: number): string => `${member} ${bucketOf(id)}`
const hex = (digest: number): string => digest.toString(16).padStart(8, '0')

let lastId = 0

/** Rebuilds one anti-entropy session from its packets: the tree nodes that were compared, and the keys sent. */
export class Session {
  readonly view: Walk
  /** Absent if the session lists all keys without a walk. */
  readonly salt: number | undefined
  lastSentAt: number
  /** The kind of each request. A `diff` answers both kinds, but describes nodes only for a `walk`. */
  readonly #requests = new Map<number, 'walk' | 'list'>()
  /** The records that a member has been offered, and those that it has requested, by member and ID. */
  readonly #offered = new Set<string>()
  readonly #requested = new Set<string>()
  /** The last ID that a member has received in any message, by member and bucket. */
  readonly #lastReceived = new Map<string, number>()
  /** The last record that was sent in each bucket. */
  readonly #sent = new Map<number, { id: number; moved: Walk['keys'][number] }>()
  readonly #nodes = new Map<string, TreeNode>()
  readonly #inFlight = new Map<Packet, WalkPacket>()

  /** `first` is the requester's first packet, which must also be passed to `add`. */
  constructor(first: Packet, salt: number | undefined) {
    const members = { requester: first.from, responder: first.to }
    this.view = { id: ++lastId, ...members, packets: [], nodes: [], keys: [], bytes: 0, omitted: 0 }
    this.salt = salt
    this.lastSentAt = first.sentAt
    // Different roots in a heartbeat are what starts a session.
    this.#node(0, 0, 0).verdict = { differs: true, step: 0 }
  }

  hasRequest(seq: number): boolean {
    return this.#requests.has(seq)
  }

  /** Whether a packet without a sequence number continues this session. Gossip about repaired keys does not. */
  expects({ from, to, messages }: Packet): boolean {
    return messages.some(({ kind, ids = [] }) =>
      ids.some((id) => {
        if (kind === 'want') return this.#offered.has(`${from} ${id}`)
        if (kind === 'record') return this.#requested.has(`${to} ${id}`)
        // A member that receives the ID of an outdated version offers its own.
        const received = this.#lastReceived.get(memberBucket(from, id))
        return kind === 'ihave' && received !== undefined && received !== id
      }),
    )
  }

  add(packet: Packet): void {
    const { view } = this
    const { from, to, bytes, isLost } = packet
    const counts = { digests: 0, differing: 0, listed: null, offered: 0, requested: 0, records: 0 }
    const row: WalkPacket = { from, to, bytes, isLost, kinds: [], ...counts }
    if (view.packets.length < PACKETS_MAX) view.packets.push(row)
    else view.omitted++
    view.bytes += bytes
    this.lastSentAt = packet.sentAt
    this.#inFlight.set(packet, row)
    for (const message of packet.messages) this.#addMessage(message, row, view.packets.length)
  }

  /** Takes any packet that has become due. */
  land(packet: Packet): void {
    const row = this.#inFlight.get(packet)
    if (row !== undefined) row.isLost = packet.isLost
    this.#inFlight.delete(packet)
  }

  #addMessage(message: TapMessage, row: WalkPacket, step: number): void {
    const { kind, seq, ids = [], keys, nodes = [], ranges } = message
    if (seq === undefined && ids.length === 0) return
    if (!row.kinds.includes(kind)) row.kinds.push(kind)
    for (const id of ids) {
      this.#lastReceived.set(memberBucket(row.to, id), id)
      if (kind === 'ihave') this.#addOffer(id, row)
      if (kind === 'want') this.#addRequest(id, row)
    }
    for (const [at, key] of keys?.entries() ?? []) this.#addKey(key, ids[at] ?? 0, row, step)
    if (seq === undefined) return
    if (kind === 'walk') {
      this.#requests.set(seq, 'walk')
      for (const node of nodes) this.#addWalk(node, row, step)
    } else if (ranges !== undefined) {
      this.#requests.set(seq, 'list')
      for (const range of ranges) this.#addList(range, row, step)
    } else if (this.#requests.get(seq) === 'walk') {
      for (const node of nodes) this.#addDiff(node, row, step)
    }
  }

  #addWalk({ level, index, digests }: TapNode, row: WalkPacket, step: number): void {
    this.#descendInto(this.#node(level, index, step), step)
    for (const [child, digest] of digests.entries())
      this.#node(level + 1, index * FANOUT + child, step).requester ??= hex(digest)
    row.digests += digests.length
  }

  #addDiff({ level, index, differing, digests }: TapNode, row: WalkPacket, step: number): void {
    const unread = [...digests]
    for (let child = 0; child < FANOUT; child++) {
      const node = this.#node(level + 1, index * FANOUT + child, step)
      const differs = ((differing >> child) & 1) === 1
      node.verdict ??= { differs, step }
      if (!differs) continue
      row.differing++
      for (const [below, digest] of unread.splice(0, FANOUT).entries())
        this.#node(level + 2, node.index * FANOUT + below, step).responder ??= hex(digest)
    }
    row.digests += digests.length
  }

  #addList({ first, last, records }: TapRange, row: WalkPacket, step: number): void {
    this.#descendInto(this.#deepestNode(first, last), step)
    row.listed = (row.listed ?? 0) + records
  }

  /** The requester continues only with nodes that differ, so it found the others of the same parent equal. */
  #descendInto(node: TreeNode, step: number): void {
    if (node.verdict?.differs !== true) node.verdict = { differs: true, step }
    const firstSibling = node.index - (node.index % FANOUT)
    for (let index = firstSibling; index < firstSibling + FANOUT; index++) {
      const sibling = this.#nodes.get(`${node.level} ${index}`)
      if (sibling !== undefined) sibling.verdict ??= { differs: false, step }
    }
  }

  #addOffer(id: number, row: WalkPacket): void {
    this.#offered.add(`${row.to} ${id}`)
    row.offered++
    const outdated = this.#outdatedBy(row.from, id)
    this.view.keys = this.view.keys.filter((moved) => moved !== outdated)
  }

  /** A member that is sent an older version than its own offers the newer one. Returns the key that did not move. */
  #outdatedBy(member: string, offeredId: number): Walk['keys'][number] | undefined {
    const sent = this.#sent.get(bucketOf(offeredId))
    return sent?.moved.to === member && sent.id !== offeredId ? sent.moved : undefined
  }

  #addRequest(id: number, row: WalkPacket): void {
    this.#requested.add(`${row.from} ${id}`)
    row.requested++
  }

  #addKey(fullKey: string, id: number, row: WalkPacket, step: number): void {
    const [key, bucket] = [fullKey.replace(NAMESPACE_PREFIX, ''), bucketOf(id)]
    const { level, index } = this.#deepestNode(bucket, bucket)
    const moved = { key, level, index, to: row.to, step }
    row.records++
    this.#requested.delete(`${row.to} ${id}`)
    this.#sent.set(bucket, { id, moved })
    // A record that was lost is sent again.
    this.view.keys = [...this.view.keys.filter((earlier) => earlier.key !== key), moved]
  }

  /** The deepest known node that covers these buckets. */
  #deepestNode(first: number, last: number): TreeNode {
    for (let level = LEVEL_MAX; level > 0; level--) {
      const node = this.#nodes.get(`${level} ${indexAt(level, first)}`)
      if (node?.index === indexAt(level, last)) return node
    }
    return this.#node(0, 0, 0)
  }

  #node(level: number, index: number, step: number): TreeNode {
    return this.#nodes.getOrInsertComputed(`${level} ${index}`, () => {
      const node: TreeNode = { level, index, step }
      this.view.nodes.push(node)
      return node
    })
  }
}
