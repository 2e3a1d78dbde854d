import test from 'ava'
import { performance } from '../../ts/common/timers.ts'
import { createHandover } from '../../ts/integrations/socket-io/recovery/handover.ts'
import { PacketLog } from '../../ts/integrations/socket-io/recovery/packet-log.ts'
import { Recovery } from '../../ts/integrations/socket-io/recovery/recovery.ts'
import { SessionStore } from '../../ts/integrations/socket-io/recovery/session-store.ts'
import { Trail } from '../../ts/integrations/socket-io/recovery/trail.ts'
import {
  type DisconnectedSession,
  offsetOf,
  parseResumeRequest,
} from '../../ts/integrations/socket-io/recovery/wire.ts'
import { until } from '../support/until.ts'

// Freeze the clock. Recovery compares ages, so a pause between two calls would change its results.
let now = 0
performance.now = () => now

const ALL = { rooms: [], except: [] }

/** A server's log and sessions. Its clients have empty trails, so each resumes right after its offset. */
class Server {
  readonly reached: unknown[] = []
  readonly log: PacketLog
  readonly store: SessionStore

  constructor(name: string, keepMs: number, bytesMax = 16_000_000) {
    this.log = new PacketLog(name, keepMs, bytesMax, (...limit) => this.reached.push(limit))
    this.store = new SessionStore(this.log, (...limit) => this.reached.push(limit))
  }

  retain(server: string, number: number, data: unknown[], to: { rooms: string[]; except: string[] }): string {
    return offsetOf(this.log.server, this.log.append(server, number, { data, ...to }))
  }

  persist(saved: DisconnectedSession['session']): void {
    this.store.save(saved, { ...new Trail(this.log).save(), stableFrom: 0 })
  }

  handOver(to: Server, count?: number): void {
    const handover = createHandover(this.log, this.store.ownSessions().slice(0, count))
    to.store.acceptHandover(JSON.parse(JSON.stringify(handover)))
  }

  restore(disconnected: DisconnectedSession): { missedPackets: unknown[][] } | undefined {
    const replay = this.log.replay(disconnected, now)
    return replay?.lacking.length === 0
      ? { missedPackets: replay.packets.map(({ data }) => data) }
      : undefined
  }
}

const take = ({ store }: Server, pid: string, offset: string): DisconnectedSession | undefined => {
  const [request, stored] = [parseResumeRequest(pid, offset), store.get(pid)]
  return request && stored && store.describe(stored, request)
}
const session = (pid: string): DisconnectedSession['session'] => ({
  sid: 's',
  pid,
  rooms: ['s', 'room'],
  data: 1,
})

test('servers that received packets in different orders agree on which ones a client missed', (t) => {
  const [a, b] = [new Server('a', 60_000), new Server('b', 60_000)]
  const offsets = ['x1', 'y1', 'x2', 'y2'].map((text) =>
    a.retain(text[0] ?? '', Number(text[1]), [text], ALL),
  )
  for (const text of ['y1', 'y2', 'x1', 'x2', 'x3']) {
    now++
    b.retain(text[0] ?? '', Number(text[1]), [text], ALL)
  }
  const missed = offsets.map((offset) => {
    a.persist(session('p'))
    const disconnected = take(a, 'p', offset)
    return disconnected && b.restore(disconnected)?.missedPackets.map(([text]) => text)
  })
  t.deepEqual(missed, [['y1', 'y2', 'x2', 'x3'], ['y2', 'x2', 'x3'], ['y2', 'x3'], ['x3']])
})

test('a session is restored once, and not with an invalid or expired offset', (t) => {
  const a = new Server('a', 60_000)
  const offset = a.retain('a', 1, [1], ALL)
  a.persist(session('p'))
  for (const position of [1, -1, 0.5, Number.NaN])
    t.is(a.store.describe(a.store.get('p') as never, { server: 'a', pid: 'p', position }), undefined)
  t.is(take(a, 'q', offset), undefined)
  t.truthy(take(a, 'p', offset))
  a.store.recordRestored('p', take(a, 'p', offset)?.version ?? '')
  t.is(take(a, 'p', offset), undefined)

  const short = new Server('a', 0)
  const old = short.retain('a', 1, [1], ALL)
  short.persist(session('p'))
  t.is(take(short, 'p', old), undefined)

  t.deepEqual(parseResumeRequest('p', 'ab01 7'), { server: 'ab01', pid: 'p', position: 7 })
  for (const wrong of ['', 'ab01', 'ab01 ', '../ 7', `${'a'.repeat(70)} 7`])
    t.is(parseResumeRequest('p', wrong), undefined)
  t.is(parseResumeRequest('p'.repeat(70), 'ab01 7'), undefined)
})

test('a handover restores the same sessions as the server that closed', (t) => {
  const [a, b] = [new Server('a', 60_000), new Server('b', 60_000)]
  const texts = ['x1', 'y1', 'x2', 'y2']
  const offsets = texts.map((text) => a.retain(text[0] ?? '', Number(text[1]), [text], ALL))
  for (const text of ['y1', 'y2', 'x1', 'x2']) b.retain(text[0] ?? '', Number(text[1]), [text], ALL)
  for (let n = 0; n < 250; n++) a.persist(session(`p${n}`))
  a.handOver(b)
  for (const [n, offset] of offsets.entries()) {
    const disconnected = take(b, `p${n * 80}`, offset)
    const direct = take(a, `p${n * 80}`, offset)
    t.deepEqual([disconnected?.session, disconnected?.had], [direct?.session, direct?.had])
    t.is(b.restore(disconnected as DisconnectedSession)?.missedPackets.length, 3 - n)
    b.store.recordRestored(`p${n * 80}`, disconnected?.version ?? '')
    a.handOver(b)
    t.is(take(b, `p${n * 80}`, offset), undefined)
  }
  t.is(take(b, 'p1', 'a 4'), undefined)
})

test('a replay fails on a server that lacks some of the missed packets', (t) => {
  const [a, late, gap] = [1, 2, 3].map((n) => new Server(`${n}`, 60_000)) as [Server, Server, Server]
  const [first = '', second = ''] = [1, 2, 3].map((n) => a.retain('x', n, [n], ALL))
  for (const n of [3]) late.retain('x', n, [n], ALL)
  for (const n of [1, 2, 4]) gap.retain('x', n, [n], ALL)
  const restored = (by: Server, offset: string): unknown => {
    a.persist(session('p'))
    const disconnected = take(a, 'p', offset)
    return disconnected && by.restore(disconnected)?.missedPackets
  }
  t.is(restored(late, first), undefined)
  t.deepEqual(restored(late, second), [[3]])
  t.is(restored(gap, first), undefined)
})

test("a replay omits packets emitted before the client's server started", (t) => {
  const [old, expired] = [new Server('b', 60_000), new Server('c', 60_000, 1_000)]
  for (const n of [1, 2, 3, 4]) for (const one of [old, expired]) one.retain('x', n, [`x${n}`], ALL)
  now += 1_000
  const young = new Server('a', 60_000)
  const offset = young.retain('a', 1, ['a1'], ALL)
  for (const one of [old, expired]) {
    one.retain('a', 1, ['a1'], ALL)
    // This packet has not reached the new server yet.
    one.retain('y', 1, ['y1'], ALL)
  }
  young.persist(session('q'))
  young.handOver(old)
  t.deepEqual(old.restore(take(old, 'q', offset) as DisconnectedSession)?.missedPackets, [['y1']])
  for (const one of [old, expired]) {
    young.persist(session('p'))
    t.deepEqual(one.restore(take(young, 'p', offset) as DisconnectedSession)?.missedPackets, [['y1']])
  }
})

test('a replay fails on a server that started after a missed packet, even if the sender is unknown to it', (t) => {
  const a = new Server('a', 60_000)
  const [first = '', second = ''] = [1, 2].map((n) => a.retain('x', n, [n], ALL))
  a.retain('x', 3, [3], { rooms: ['another'], except: [] })
  now += 5
  const late = new Server('b', 60_000)
  const restored = (offset: string): unknown => {
    a.persist(session('p'))
    return late.restore(take(a, 'p', offset) as DisconnectedSession)?.missedPackets
  }
  t.is(restored(first), undefined)
  for (const packet of a.log.packetsAfter([['x', 2]])) late.log.addCopy(a.log.toCopy(packet))
  t.is(restored(first), undefined)
  t.deepEqual(restored(second), [])
})

test('a delayed handover of a young server does not hide the packets of a later sender', (t) => {
  const [a, b] = [new Server('a', 60_000), new Server('b', 60_000)]
  a.log.knowsEarlierSenders = true
  const offset = a.retain('a', 1, ['a1'], ALL)
  a.persist(session('p'))
  const handover = createHandover(a.log, a.store.ownSessions())
  b.retain('b', 1, ['b1'], ALL)
  now += 5_000
  b.store.acceptHandover(handover)
  t.deepEqual(b.restore(take(b, 'p', offset) as DisconnectedSession)?.missedPackets, [['b1']])
})

test('closed senders are forgotten, and servers that still remember them recover the same sessions', (t) => {
  const [a, b] = [new Server('a', 1_000), new Server('b', 1_000)]
  for (const { log } of [a, b]) {
    for (const sender of ['closed', 'quiet']) log.append(sender, 1, { data: [0], ...ALL })
    // The sender's second packet never arrived.
    log.recordSent(['closed', 2, 0])
  }
  const forget = (): boolean => a.log.forgetSenders(now, (server) => server === 'quiet')
  now += 2_999
  t.true(forget())
  now += 1
  t.false(forget())
  const [offset = ''] = [a, b].map((server) => server.retain('a', 1, [1], ALL))
  a.persist(session('p'))
  for (const server of [a, b]) server.retain('quiet', 2, [2], ALL)
  const disconnected = take(a, 'p', offset) as DisconnectedSession
  t.deepEqual(Object.fromEntries(disconnected.had), { a: 1, quiet: 1 })
  for (const server of [a, b]) t.deepEqual(server.restore(disconnected)?.missedPackets, [[2]])
})

test('retained packets stay within the byte limit, and are freed when they expire', async (t) => {
  const a = new Server('a', 60_000, 1_000_000)
  const offsets = [...Array(40).keys()].map((n) => a.retain('a', n + 1, ['\u6f22'.repeat(20_000)], ALL))
  t.true(a.log.bytes > 900_000 && a.log.bytes <= 1_000_000, `${a.log.bytes}`)
  a.persist(session('p'))
  t.is(take(a, 'p', offsets[10] ?? ''), undefined)
  t.is(a.restore(take(a, 'p', offsets[35] ?? '') as DisconnectedSession)?.missedPackets.length, 4)
  const short = new Recovery({} as never, { server: 'a', keepMs: 10, bytesMax: 1e6, rooms: new Map() })
  short.deliver('a', 1, { data: ['x'.repeat(1_000)], ...ALL }, () => {})
  t.true(short.log.bytes > 1_000)
  // No further packet arrives, so only the sweep timer can free the memory.
  now += 10
  await until(() => short.log.bytes === 0, { everyMs: 50 })
})

test('a replay filters packets by room, and fails once missed packets have been evicted', (t) => {
  const a = new Server('a', 600_000)
  const offset = a.retain('a', 1, [1], ALL)
  a.retain('a', 2, [2], { rooms: ['room', 'other'], except: [] })
  a.retain('a', 3, [3], { rooms: ['other'], except: [] })
  a.retain('a', 4, [4], { rooms: [], except: ['room'] })
  a.persist(session('p'))
  const disconnected = take(a, 'p', offset) as DisconnectedSession
  t.deepEqual(a.restore(disconnected)?.missedPackets, [[2]])
  for (let n = 5; n < 100_005; n++) a.retain('a', n, [n], { rooms: ['other'], except: [] })
  t.is(a.restore(disconnected), undefined)
})

test('packets and sessions that are dropped before they expire report their limit', (t) => {
  const [a, b] = ['a', 'b'].map((name) => new Server(name, 600_000, 1e9)) as [Server, Server]
  for (let n = 1; n <= 100_000; n++) {
    a.retain('a', n, [n], ALL)
    a.persist(session(`${n}`))
  }
  t.deepEqual(a.reached, [])
  a.retain('a', 100_001, [], ALL)
  a.persist(session('one more'))
  a.handOver(b, 10)
  t.deepEqual(b.reached, [])
  t.is(take(b, '2', 'a 1'), undefined)
  now += 600_000
  a.retain('a', 100_002, [], ALL)
  a.persist(session('after the expiry'))
  t.deepEqual(
    [...a.reached, ...b.reached],
    [
      ['recoverable Socket.IO packets', 100_000],
      ['recoverable Socket.IO sessions', 100_000],
      ['packets in a Socket.IO handover', 20_000],
    ],
  )
})
