import { EventEmitter } from 'node:events'
import test from 'ava'
import { Memory } from '../../ts/cache/memory.ts'
import { Owner } from '../../ts/cache/owner.ts'
import { Peers } from '../../ts/cache/peers.ts'
import type { CacheCluster } from '../../ts/cache/types.ts'
import { type Reply, readRequest, toBytes } from '../../ts/cache/wire.ts'
import { Clock } from '../../ts/common/clock.ts'
import type { Namespace } from '../../ts/namespace.ts'

type Known = Reply & { is: 'known' }

/**
 * Runs the handshakes of the member `me` with `others` and records each step. `answer` returns their replies.
 */
function handshakes(
  others: readonly string[],
  answer: (name: string, times: number) => Known | Promise<Known>,
  isDead: (name: string) => boolean = () => false,
  clock = new Clock(),
) {
  // The timers of a cache do not keep the process alive.
  const alive = setInterval(() => {}, 1_000)
  const steps: string[] = []
  const members = ['me', ...others].map((name) => ({
    name,
    id: `run of ${name}`,
    get liveness() {
      return isDead(name) ? 'dead' : 'alive'
    },
  }))
  const cluster = Object.assign(new EventEmitter(), {
    self: members[0],
    members: () => members,
    member: (wanted: string) => members.find(({ name }) => name === wanted),
    ready: async () => {},
  })
  const space = {
    request: async (name: string, _topic: string, bytes: Uint8Array) => {
      const { ask } = readRequest(bytes)
      steps.push(`${ask} ${name}`)
      const times = steps.filter((step) => step === `hello ${name}`).length
      return toBytes(ask === 'hello' ? await answer(name, times) : { is: 'done' })
    },
  }
  const note = (step: string) => (): void => void steps.push(step)
  const peers = new Peers(cluster as unknown as CacheCluster, space as unknown as Namespace, clock, {
    checkForPause: () => {},
    deletedSince: () => ({ keys: [], tags: [], all: false }),
    forgetAll: note('forget'),
    hideValues: () => {},
    endHiding: () => {},
    clearAll: async () => note('clear')(),
    closed: note('close'),
    opened: note('open'),
    arrived: note('arrived'),
  })
  void peers.handshakes.settled.finally(() => clearInterval(alive))
  return { peers, steps, members }
}

const known = (name: string, names: string[]): Known => ({
  is: 'known',
  names,
  run: `run of ${name}`,
  isSettled: true,
  others: names.length,
  episode: 0,
})

test('a new member caches nothing until all peers know each other', async (t) => {
  const { peers, steps } = handshakes(['a', 'b', 'alone'], (name, times) => {
    if (name === 'alone') return known(name, times < 3 ? [] : ['a', 'b'])
    return known(name, [name === 'a' ? 'b' : 'a'])
  })
  await peers.handshakes.settled
  const all = ['hello a', 'hello b', 'hello alone']
  t.deepEqual(steps.slice(0, 6), [...all, 'hello alone', 'hello alone', 'open'])
  // The new member owns keys from here on.
  t.true(['a', 'b', 'alone', 'me'].every((owner) => ownersOf(peers).has(owner)))
})

test('a new member waits at most 3 s for its peers to discover each other', async (t) => {
  const clock = new Clock()
  let waitedMs = 0
  clock.pause = async (ms) => {
    waitedMs += ms
  }
  await handshakes(['a', 'b'], (name) => known(name, []), undefined, clock).peers.handshakes.settled
  t.is(waitedMs, 3_000)
})

function ownersOf(peers: Peers): Set<string | undefined> {
  return new Set(Array.from({ length: 500 }, (_, i) => peers.ownership.ownerOf(`k${i}`)))
}

test('a member that is paused during its handshakes repeats them', async (t) => {
  let goOn = (): void => {}
  const isHanging = new Promise<void>((resolve) => {
    goOn = resolve
  })
  const { peers, steps } = handshakes(['a', 'hanging'], async (name, times) => {
    if (name === 'hanging' && times === 1) await isHanging
    return known(name, [name === 'a' ? 'hanging' : 'a'])
  })
  while (!steps.includes('hello hanging')) await new Promise(setImmediate)
  // `a` may have declared this member dead since it replied.
  peers.handshakes.restartHandshakes()
  goOn()
  await peers.handshakes.settled
  const first = ['hello a', 'hello hanging']
  t.deepEqual(steps.slice(0, 6), [...first, 'close', ...first, 'open'])
})

test('a member caches nothing while a peer still lists a member that it considers dead', async (t) => {
  let asked = 0
  const answer = (name: string, times: number): Known => {
    if (name === 'a') asked = times
    return known(name, [name === 'a' ? 'back' : 'a'])
  }
  const { peers, steps } = handshakes(['a', 'back'], answer, (name) => name === 'back' && asked < 2)
  await peers.handshakes.settled
  t.deepEqual(steps.slice(0, 4), ['hello a', 'hello a', 'hello back', 'open'])
})

test('a member stops waiting for a dead member once its peers no longer list it', async (t) => {
  const answer = (name: string, times: number): Known => known(name, times < 2 ? ['dead'] : [])
  const { peers, steps } = handshakes(['a', 'dead'], answer, (name) => name === 'dead')
  await peers.handshakes.settled
  t.deepEqual(steps.slice(0, 3), ['hello a', 'hello a', 'open'])
})

test('peers own no keys until they know each other, even if one started caching after its reply', async (t) => {
  let ownersMeanwhile: unknown[] = []
  const { peers } = handshakes(['starting', 'alone'], (name, times) => {
    if (name === 'starting') return { ...known(name, ['me']), isSettled: false }
    if (times === 1) peers.arrived('starting', 'run of starting')
    else ownersMeanwhile = [...ownersOf(peers)]
    return known(name, times === 1 ? [] : ['starting'])
  })
  await peers.handshakes.settled
  t.deepEqual(ownersMeanwhile, [undefined])
  t.deepEqual([...ownersOf(peers)].sort(), ['alone', 'me', 'starting'])
})

/**
 * Starts a member whose two peers are not caching yet. `meet` delivers the handshake of a member that has been
 * caching in a separate group with `others` peers, and returns the reply.
 */
async function groupOfThree() {
  let hasMet = false
  const { peers, steps } = handshakes(
    ['a', 'b', 'apart'],
    (name) => ({ ...known(name, ['a', 'b']), isSettled: false }),
    (name) => name === 'apart' && !hasMet,
  )
  await peers.handshakes.settled
  steps.length = 0
  const meet = (others: number): Reply => {
    hasMet = true
    const { digests } = peers.nameSnapshot
    return peers.handshakes.handleHello('apart', { ...known('apart', []), ask: 'hello', digests, others })
  }
  return { peers, steps, meet }
}

test('a member that meets a larger group repeats its handshakes, and then clears all caches', async (t) => {
  const { peers, steps, meet } = await groupOfThree()
  meet(3)
  await peers.handshakes.settled
  t.deepEqual(steps.slice(0, 6), ['close', 'hello a', 'hello b', 'hello apart', 'clear', 'open'])
})

test('the size of a group includes the peers that are not caching yet', async (t) => {
  const { steps, meet } = await groupOfThree()
  t.like(meet(1), { others: 2 })
  t.deepEqual(steps, ['forget'])
})

test('a member that repeats its handshakes still reports that it was caching', async (t) => {
  const { peers, meet } = await groupOfThree()
  peers.handshakes.restartHandshakes()
  // Otherwise the other group would keep the values that this member deleted before they met.
  t.like(meet(1), { isSettled: true, others: 2 })
  await peers.handshakes.settled
})

test('repeated handshakes include a peer that is not listed as a member yet', async (t) => {
  const clock = new Clock()
  const { peers, steps, members } = handshakes([], (name) => known(name, []), undefined, clock)
  await peers.handshakes.settled
  peers.addPeer('early', 'run of early')
  clock.pause = async () => void members.push({ name: 'early', id: 'run of early', liveness: 'alive' })
  peers.handshakes.restartHandshakes()
  await peers.handshakes.settled
  t.deepEqual(steps.slice(0, 4), ['open', 'close', 'hello early', 'open'])
})

test('an owner that may have missed deletes shares no running load and no value of a former owner', async (t) => {
  const { peers } = handshakes(['former'], (name) => known(name, []))
  await peers.handshakes.settled
  peers.requests.request = async () => ({ is: 'value', text: '1', leftMs: 600_000, staleMs: 0, tags: [] })
  const memory = new Memory(1_000_000, 0)
  const owner = new Owner(new Clock(), memory, peers)
  const serve = async (key: string) => (await owner.serve({ ask: 'get', key, canLoad: true })).is
  memory.open()
  owner.startOwning(600_000)
  t.is(await serve('before'), 'value')
  const during = serve('during')
  memory.close()
  t.is(await during, 'load')
  t.is(await serve('after'), 'load')
  const second = serve('after')
  t.is(owner.waits, 0)
  t.is(await second, 'load')
})
