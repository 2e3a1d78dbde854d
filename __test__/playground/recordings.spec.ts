// How the playground reads packets: their roles in a spread, the rise of phi, and the Merkle walk.
import test from 'ava'
import type { Cluster } from '../../ts/index.ts'
import type { TapMessage } from '../../ts/native.ts'
import type { Fleet, Node } from '../../ts/playground/fleet.ts'
import { HeartbeatTracker } from '../../ts/playground/heartbeats.ts'
import type { Settings } from '../../ts/playground/model.ts'
import { RoleClassifier } from '../../ts/playground/roles.ts'
import { WalkTracker } from '../../ts/playground/walks.ts'
import type { Packet } from '../../ts/playground/wiretap.ts'

const ID = 7

/** `route` is the sender's letter and then the receiver's. */
function packet(route: string, messages: TapMessage[], isRepair = false): Packet {
  const [from = '', to = ''] = route
  return {
    from,
    to,
    receiver: {} as Cluster,
    sentAt: 0,
    dueAt: 0,
    bytes: 10,
    isRepair,
    isLost: false,
    messages,
  }
}

/** Classifies packets such as `ab ihave rumor_poll`. Only the member `a` has the write. */
function rolesWith(settings: Pick<Settings, 'style' | 'flush'>, ...lines: string[]): string {
  const classifier = new RoleClassifier(ID, settings)
  return lines
    .map((line) => {
      const [route = '', ...kinds] = line.split(' ')
      const sent = packet(
        route,
        kinds.map((kind) => (kind === 'other' ? { kind: 'ihave', ids: [ID + 1] } : { kind, ids: [ID] })),
      )
      const role = classifier.classify(sent)
      if (sent.to === 'a') classifier.noteArrival(sent)
      return role ?? '-'
    })
    .join(' ')
}

test('a copy is pushed or pulled, depending on which member started the exchange', (t) => {
  const roles = (...lines: string[]) => rolesWith({ style: 'push-pull', flush: true }, ...lines)
  t.is(roles('ab record'), 'pushed')
  t.is(roles('ab ihave', 'ba want', 'ab record'), 'summary request pushed')
  t.is(roles('ab ihave rumor_poll', 'ba want', 'ab record'), 'summary request pushed')
  t.is(roles('ba rumor_poll', 'ab ihave', 'ba want', 'ab record'), 'poll summary request pulled')
  t.is(roles('ba other rumor_poll', 'ab record', 'ab record'), 'poll pulled pushed')
  // Neither an unanswered poll nor that of another member makes a later push a pull.
  t.is(roles('ba rumor_poll', 'ab ihave rumor_poll', 'ba want', 'ab record'), 'poll summary request pushed')
  t.is(roles('ca rumor_poll', 'ab record'), 'poll pushed')
  t.is(roles('ab other', 'ab heartbeat'), '- -')
})

test('a copy is pulled even if its sender was too busy to answer each poll or request in turn', (t) => {
  const pull = (...lines: string[]) => rolesWith({ style: 'pull', flush: false }, ...lines)
  const twoPolls = ['ba rumor_poll', 'ba rumor_poll']
  t.is(
    pull(...twoPolls, 'ab ihave', 'ab ihave', 'ba want', 'ba want', 'ab record', 'ab record'),
    'poll poll summary summary request request pulled pulled',
  )
  const pushPull = (...lines: string[]) => rolesWith({ style: 'push-pull', flush: false }, ...lines)
  t.is(pushPull('ba rumor_poll', 'ab ihave rumor_poll', 'ab record'), 'poll summary pulled')
  t.is(pushPull('ab ihave rumor_poll', 'ba want', 'ab record'), 'summary request pushed')
})

test('only the acknowledgement of a datagram that carried the write belongs to it', (t) => {
  const classifier = new RoleClassifier(ID, { style: 'tree', flush: true })
  classifier.classify(
    packet('ab', [
      { kind: 'relay', relayNumbers: [5] },
      { kind: 'record', ids: [ID] },
    ]),
  )
  const ack = (route: string, number: number) =>
    classifier.classify(packet(route, [{ kind: 'relay_ack', relayNumbers: [number] }]))
  t.deepEqual([ack('ba', 5), ack('ba', 6), ack('ca', 5)], ['ack', undefined, undefined])
})

test('a packet is shared if it carries or names any other record', (t) => {
  const classifier = new RoleClassifier(ID, { style: 'push-pull', flush: false })
  const isShared = (...others: TapMessage[]) =>
    classifier.hasOtherRecords(packet('ab', [{ kind: 'record', ids: [ID] }, ...others]))
  t.false(isShared({ kind: 'heartbeat', heartbeat: 1 }, { kind: 'rumor_poll' }, { kind: 'ihave', ids: [ID] }))
  t.true(isShared({ kind: 'batch', ids: [ID + 1] }))
  t.true(isShared({ kind: 'ihave', ids: [ID, ID + 1] }))
  t.true(isShared({ kind: 'record' }))
})

/** Silences `s`, whose last heartbeats reached `a` at 900 ms and `b` at 0 ms. */
function silence() {
  const phi = { a: 0, b: 0 }
  const observer = (name: 'a' | 'b') =>
    ({ name, cluster: { phi: () => phi[name], member: () => ({ liveness: 'alive' }) } }) as unknown as Node
  const [a, b, silenced] = [observer('a'), observer('b'), { condition: 'silenced' }]
  const fleet = { connected: [a, b], node: () => silenced } as unknown as Fleet
  const tracker = new HeartbeatTracker(8)
  for (const [route, at] of Object.entries({ sb: 0, sa: 900 }))
    tracker.observe({ type: 'due', at, packet: packet(route, [{ kind: 'heartbeat', heartbeat: 1 }]) })
  tracker.beginRise(fleet, 's', 0)
  const sample = (at: number, values: Partial<typeof phi>): void => {
    Object.assign(phi, values)
    tracker.sample(fleet, at)
  }
  sample(1_000, {})
  sample(1_100, { b: 3 })
  return { tracker, b, silenced, sample, points: () => tracker.view('s', 0).rises[0]?.points.join(' ') }
}

test('a rise is that of the peer whose phi passes the threshold first', (t) => {
  const { tracker, b, sample, points } = silence()
  t.true(tracker.isRising)
  sample(1_200, { a: 0.1, b: 9 })
  tracker.addReported(b, 's', 20, 1_300)
  t.is(points(), '1000,0 1100,3 1200,9')
  t.false(tracker.isRising)
})

test('a suspicion between two samples completes a rise, unless the member was reconnected', (t) => {
  for (const [condition, last] of Object.entries({ silenced: ' 1130,8.5', running: '' })) {
    const { tracker, b, silenced, points } = silence()
    silenced.condition = condition
    tracker.addReported(b, 'other', 20, 1_120)
    tracker.addReported(b, 's', 8.5, 1_130)
    t.is(points(), `1000,0 1100,3${last}`)
  }
})

test('a walk has the nodes that were compared, and the newer version of each key', (t) => {
  const walks = new WalkTracker()
  const send = (route: string, ...messages: TapMessage[]): void =>
    walks.observe({ type: 'sent', at: 0, packet: packet(route, messages, true) })
  const digests = Array.from({ length: 16 }, (_, n) => n)
  const root = { level: 0, index: 0, differing: 0, digests }
  const [older, newer] = [1, 2].map((version) => 0x3a_17 * 2 ** 32 + version) as [number, number]
  send('ab', { kind: 'walk', seq: 1, salt: 9, nodes: [root] })
  // A session in the other direction can use the same numbers.
  send('ba', { kind: 'walk', seq: 1, salt: 8, nodes: [root] })
  send('ab', { kind: 'diff', seq: 1, nodes: [{ ...root, differing: 0xffff }] })
  send('ba', { kind: 'diff', seq: 1, nodes: [{ ...root, differing: 1 << 3 }] })
  send('ab', { kind: 'list', seq: 2, ranges: [{ first: 0x3a_00, last: 0x3a_ff, records: 4 }] })
  // This diff acknowledges the list. Its items are no nodes.
  send(
    'ba',
    { kind: 'ihave', ids: [older] },
    { kind: 'diff', seq: 2, nodes: [{ ...root, level: 3, digests: [] }] },
  )
  t.falsy(walks.view)
  send('ab', { kind: 'want', ids: [older] })
  send('ba', { kind: 'record', ids: [older], keys: ['color'] })
  send('ab', { kind: 'ihave', ids: [newer] })
  t.deepEqual(walks.view?.keys, [], 'the outdated version has not moved')
  send('ba', { kind: 'want', ids: [newer] })
  send('ab', { kind: 'record', ids: [newer], keys: ['color'] })
  // Gossip passes the repaired key on.
  send('ba', { kind: 'record', ids: [newer], keys: ['color'] })
  send('ac', { kind: 'record', ids: [newer], keys: ['color'] })

  const { nodes = [], keys, bytes } = walks.view ?? {}
  const differing = nodes.flatMap(({ level, index, verdict }) =>
    verdict?.differs ? [[level, index, verdict.step]] : [],
  )
  t.deepEqual(differing, [
    [0, 0, 0],
    [1, 3, 2],
    [2, 0x3a, 3],
  ])
  t.is(nodes.filter(({ verdict }) => verdict?.differs === false).length, 30)
  t.is(nodes.length, 33)
  t.deepEqual(keys, [{ key: 'color', level: 2, index: 0x3a, to: 'b', step: 9 }])
  t.is(bytes, 90)

  for (const rootOf of [(member: string) => member, () => undefined]) walks.sampleRoots(rootOf)
  t.is(walks.view?.equalRoot, undefined, 'the roots differ, or the members have stopped')
  for (const root of ['repaired', 'after a later write']) walks.sampleRoots(() => root)
  t.is(walks.view?.equalRoot, 'repaired')
})

/** Follows repairs of one key, given as packets such as `ab want 2`, which requests its version 2. */
function lastRepair(...sessions: string[][]) {
  const walks = new WalkTracker()
  for (const lines of sessions) {
    walks.forget()
    for (const line of lines) {
      const [route = '', kind = '', version] = line.split(' ')
      const ids = [Number(version)]
      const messages = {
        list: [{ kind, seq: 1, ranges: [{ first: 0, last: 0xffff, records: 1 }] }],
        diff: [
          { kind, seq: 1 },
          { kind: 'ihave', ids },
        ],
        record: [{ kind, ids, keys: ['color'] }],
      }[kind] ?? [{ kind, ids }]
      walks.observe({ type: 'sent', at: 0, packet: packet(route, messages, true) })
    }
  }
  return walks.view
}

test('a walk continues when a member answers an offer with a newer version', (t) => {
  const counterOffer = ['ab list', 'ba diff 1', 'ab ihave 2', 'ba want 2', 'ab record 2']
  // The last packet is gossip about the repaired key.
  t.like(lastRepair([...counterOffer, 'ba ihave 2']), { keys: [{ key: 'color', to: 'b' }], bytes: 50 })
})

test('of concurrent repairs, the walk shows one that moved the key', (t) => {
  const moves = ['cb list', 'bc diff 1', 'cb ihave 2', 'bc want 2', 'cb record 2']
  const expected = { requester: 'c', keys: [{ to: 'b' }] }
  const start = ['ab list', 'ba diff 1', 'ab want 1']
  t.like(lastRepair([...start, 'ba record 1', ...moves, 'ab ihave 2']), expected)
  // If gossip has replaced the requested version, the requester may get its own.
  t.like(lastRepair([...start, 'ba record 2', ...moves]), expected)
})

test('a second repair of a key does not continue the first walk', (t) => {
  const first = ['ab list', 'ba diff 1', 'ab want 1', 'ba record 1']
  const second = ['ba list', 'ab diff 2', 'ba want 2', 'ab ihave 3', 'ba want 3', 'ab record 3']
  t.like(lastRepair(first, second), { requester: 'b', keys: [{ to: 'b' }], bytes: 60 })
})
