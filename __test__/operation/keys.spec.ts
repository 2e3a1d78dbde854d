import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Cluster, type HearsayError } from '../../ts/index.ts'
import { OPERATOR_TOPIC } from '../../ts/messages/topic.ts'
import { keyId } from '../../ts/operation/operator/key-id.ts'
import { changeKeys, listKeys } from '../../ts/operation/operator/rotation.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

const [OLD, NEW] = [new Uint8Array(32).fill(1), new Uint8Array(32).fill(2)] as const

/** Makes every member broadcast, send and write continuously until `count` is called. */
function traffic(clusters: readonly Cluster[]) {
  const heard = clusters.map(() => [0, 0] as [broadcasts: number, sends: number])
  for (const [at, cluster] of clusters.entries()) {
    const [counts] = [heard[at] as [number, number]]
    cluster.subscribe('all', () => void counts[0]++)
    cluster.subscribe('one', () => void counts[1]++)
  }
  let running = true
  let [broadcasts, sends] = [0, 0]
  const work = clusters.map(async (cluster, at) => {
    const next = (at + 1) % clusters.length
    for (let n = 0; running; n++) {
      cluster.broadcast('all', n)
      broadcasts++
      cluster.state.set(`${at}/${n % 50}`, n)
      // Rejects if the message is lost.
      await cluster.send((clusters[next] as Cluster).self.name, 'one', n, { timeoutMs: 60_000 })
      sends++
      await sleep(5)
    }
  })
  /** Resolves once `count` more direct messages have been acknowledged. */
  const more = async (count: number): Promise<void> => {
    const target = sends + count
    await until(() => sends >= target)
  }
  const count = async () => {
    running = false
    await Promise.all(work)
    const each = () =>
      heard.every(([count]) => count >= broadcasts) &&
      heard.reduce((sum, [, count]) => sum + count, 0) >= sends
    await until(each)
    return { heard, broadcasts, sends }
  }
  return { more, count }
}

staggerTests()

test('a three-step rotation with rotateKeys() loses no message', async (t) => {
  await using tc = await createSteadyCluster(4, { keys: [OLD] })
  const { more, count } = traffic(tc.clusters)
  for (const keys of [[OLD, NEW], [NEW, OLD], [NEW]]) {
    // Rotate one member at a time, so that members in consecutive steps talk to each other.
    for (const cluster of tc.clusters) {
      await more(10)
      await cluster.rotateKeys(keys)
    }
  }
  await more(10)
  // Each member writes at most 50 state keys, and one member may have sent most of the messages.
  await until(() => tc.clusters.every(({ state }) => state.size > 100))
  const { heard, broadcasts, sends } = await count()
  t.true(broadcasts >= 130)
  t.deepEqual(
    heard.map(([count]) => count),
    heard.map(() => broadcasts),
  )
  t.is(
    heard.reduce((sum, [, count]) => sum + count, 0),
    sends,
  )
  await tc.converged({ timeoutMs: 60_000 })
  await using late = await Cluster.start({
    keys: [NEW],
    profile: 'local',
    seeds: [tc.clusters[0]?.self.address ?? ''],
  })
  await late.waitFor({ members: 5 })
  const keys = tc.clusters[0]?.state.size
  await until(() => late.state.size === keys)
  t.true(late.state.size > 100)
})

const timeoutMs = 60_000

test('a rotation under load loses no request and no broadcast, and runs none twice', async (t) => {
  await using tc = await createTestCluster(3, { keys: [OLD], profile: 'lan' })
  const padding = 'x'.repeat(5_000)
  const logs = tc.clusters.map((cluster) => {
    const log = { heard: tc.clusters.map((): number[] => []), ran: [] as number[], sent: 0 }
    cluster.subscribe('all', (payload) => {
      const [from, n] = payload as [number, number]
      log.heard[from]?.push(n)
    })
    cluster.respond('echo', (payload) => {
      log.ran.push((payload as [number])[0])
      return payload
    })
    return log
  })
  let [running, answered] = [true, 0]
  const callers = logs.flatMap((log, at) => {
    const [cluster, next] = [tc.clusters[at] as Cluster, `m${(at + 1) % 3}`]
    return Array.from({ length: 8 }, async () => {
      while (running) {
        const n = log.sent++
        cluster.broadcast('all', [at, n, padding])
        await cluster.request(next, 'echo', [n, padding], { timeoutMs })
        answered++
      }
    })
  })
  const more = async () => {
    const target = answered + 100
    while (answered < target) await Promise.race([sleep(5), ...callers])
  }
  for (const keys of [[OLD, NEW], [NEW, OLD], [NEW]]) {
    for (const cluster of tc.clusters) {
      await more()
      await cluster.rotateKeys(keys)
    }
  }
  await more()
  running = false
  await Promise.all(callers)
  const sent = logs.map((log) => Array.from({ length: log.sent }, (_, n) => n))
  const hasAll = () => logs.every(({ heard }) => heard.flat().length >= answered)
  await until(hasAll)
  for (const [at, { heard, ran }] of logs.entries()) {
    t.deepEqual(heard, sent)
    t.deepEqual(
      ran.sort((a, b) => a - b),
      sent[(at + 2) % 3],
    )
  }
})

test('a member that was unreachable during a rotation receives the broadcasts sent under the removed key', async (t) => {
  await using tc = await createTestCluster(2, { keys: [OLD], profile: 'lan' })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const heard: unknown[] = []
  b.subscribe('all', (payload) => void heard.push(payload))
  a.broadcast('all', 'before')
  await until(() => heard.length >= 1)
  tc.cut(0, 1)
  a.broadcast('all', 'under the old key')
  await new Promise(setImmediate)
  for (const cluster of [a, b]) await cluster.rotateKeys([NEW])
  a.broadcast('all', 'under the new key')
  tc.heal()
  await until(() => heard.length >= 3)
  t.deepEqual(heard, ['before', 'under the old key', 'under the new key'])
})

/** Records the broadcasts that a member receives, and counts those that it reports as lost. */
function listen(cluster: Cluster) {
  const seen = { heard: [] as unknown[], lost: 0 }
  cluster.subscribe('all', (payload) => void seen.heard.push(payload))
  cluster.on('lagged', ({ source, dropped }) => {
    if (source === 'broadcasts') seen.lost += dropped
  })
  return seen
}

/** Outlasts a test, so that the expiry of a broadcast cannot unblock the later ones. */
const broadcastRetentionMs = 600_000

test('a member that starts after a rotation receives the broadcasts of a sender that was partitioned during it', async (t) => {
  await using tc = await createTestCluster(2, { keys: [OLD], profile: 'lan', broadcastRetentionMs })
  const [peer, sender] = tc.clusters as [Cluster, Cluster]
  const atPeer = listen(peer)
  sender.broadcast('all', 'before')
  await until(() => atPeer.heard.length === 1)
  tc.isolate(1)
  sender.broadcast('all', 'under the old key')
  await sleep(2_000)
  for (const keys of [[OLD, NEW], [NEW, OLD], [NEW]])
    for (const cluster of [peer, sender]) await cluster.rotateKeys(keys)
  const joiner = await tc.add({ keys: [NEW] })
  const atJoiner = listen(joiner)
  // The peer tells the joiner to start where its own copy of the sender's log ends.
  await sleep(3_000)
  sender.broadcast('all', 'under the new key')
  tc.heal()
  await until(() => atJoiner.heard.length === 1 && atPeer.heard.length === 3)
  t.deepEqual(atJoiner, { heard: ['under the new key'], lost: 0 })
  t.deepEqual(atPeer, { heard: ['before', 'under the old key', 'under the new key'], lost: 0 })
})

test('a member that never had a key reports its broadcasts as lost, and receives the later ones', async (t) => {
  await using tc = await createTestCluster(2, { keys: [OLD], profile: 'lan', broadcastRetentionMs })
  const [sender, receiver] = tc.clusters as [Cluster, Cluster]
  const seen = listen(receiver)
  await sender.rotateKeys([new Uint8Array(32).fill(3)])
  for (const n of [1, 2]) sender.broadcast('all', n)
  await new Promise(setImmediate)
  for (const cluster of [sender, receiver]) await cluster.rotateKeys([NEW])
  sender.broadcast('all', 3)
  await until(() => seen.heard.length > 0 && seen.lost >= 2)
  t.deepEqual(seen, { heard: [3], lost: 2 })
})

test('after the procedure for a leaked key, its holder can no longer send, read or change anything', async (t) => {
  await using tc = await createTestCluster(3, { keys: [OLD], profile: 'lan' })
  const [a, b, holder] = tc.clusters as [Cluster, Cluster, Cluster]
  const seen: string[] = []
  for (const cluster of tc.clusters) {
    const note = (payload: unknown) => seen.push(`${cluster.self.name} got ${payload}`)
    cluster.respond('ask', note)
    cluster.subscribe('tell', (payload) => void note(payload))
  }
  /** Uses every channel from one member to another. */
  const reach = (from: Cluster, to: Cluster, text: string, timeoutMs: number) => {
    from.broadcast('tell', text)
    from.state.set(`${text}/small`, 1)
    from.state.set(`${text}/large`, 'x'.repeat(50_000))
    return Promise.allSettled([
      from.request(to.self.name, 'ask', text, { timeoutMs }),
      from.send(to.self.name, 'tell', text, { timeoutMs }),
    ])
  }
  // Open both kinds of stream in both directions, and let the key holder install a key of its own.
  await Promise.all([reach(holder, a, 'in', timeoutMs), reach(a, holder, 'out', timeoutMs)])
  await tc.converged({ timeoutMs })
  const planted = new Uint8Array(32).fill(3)
  t.true((await changeKeys(holder, { change: 'install', key: planted })).complete)

  for (const keys of [[OLD, NEW], [NEW, OLD], [NEW]])
    for (const member of [a, b]) await member.rotateKeys(keys)

  const [sent, read] = await Promise.all([
    reach(holder, a, 'forged', 2_000),
    reach(a, holder, 'secret', 2_000),
    changeKeys(holder, { change: 'install', key: OLD }),
  ])
  t.deepEqual(
    [...sent, ...read].map(({ status }) => status),
    Array(4).fill('rejected'),
  )
  await until(() => seen.includes('m1 got secret') && b.state.has('secret/large'))
  t.deepEqual(
    seen.filter((line) => /m[01] got forged|m2 got secret/.test(line)),
    [],
  )
  for (const size of ['small', 'large']) {
    t.false(
      a.state.has(`forged/${size}`) || b.state.has(`forged/${size}`) || holder.state.has(`secret/${size}`),
    )
  }
  await until(() => a.members().length <= 2)
  t.like(await listKeys(a), { complete: true, of: 2 })
  t.deepEqual((await listKeys(a)).keys, [{ id: keyId(NEW), members: 2, sealing: 2 }])
})

test('a received key is not installed if rotateKeys() has since removed the key that it was sent under', async (t) => {
  await using tc = await createTestCluster(3, { keys: [OLD], profile: 'lan' })
  const [a, b, holder] = tc.clusters as [Cluster, Cluster, Cluster]
  const [planted, next] = [new Uint8Array(32).fill(3), new Uint8Array(32).fill(4)]
  for (const member of [a, b]) await member.rotateKeys([OLD, NEW])
  // Subscribers run after the message is decrypted, but before the key in it is installed.
  const removed = [a, b].map(async (member) => {
    await new Promise((resolve) => {
      const stop = member.subscribe(OPERATOR_TOPIC, () => {
        stop()
        resolve(member.rotateKeys([NEW]))
      })
    })
  })
  const installing = changeKeys(holder, { change: 'install', key: planted }).catch(() => {})
  await Promise.all(removed)
  await holder.stop()
  await installing
  await until(() => a.members().length <= 2)
  t.deepEqual((await listKeys(a)).keys, [{ id: keyId(NEW), members: 2, sealing: 2 }])
  t.true((await changeKeys(a, { change: 'install', key: next })).complete, 'a current key can install')
})

test.serial(
  'changeKeys() rotates the whole cluster with any codec, and names members that missed a step',
  async (t) => {
    await using tc = await createSteadyCluster(3, { keys: [OLD], codec: 'bytes' })
    const [a, , c] = tc.clusters as [Cluster, Cluster, Cluster]
    const [old, fresh] = [keyId(OLD), keyId(NEW)]
    t.deepEqual(await listKeys(a), {
      complete: true,
      of: 3,
      keys: [{ id: old, members: 3, sealing: 3 }],
      missing: [],
    })
    t.true((await changeKeys(a, { change: 'install', key: NEW })).complete)
    t.like(await changeKeys(a, { change: 'use', id: fresh }), {
      complete: true,
      keys: [
        { id: fresh, members: 3, sealing: 3 },
        { id: old, members: 3, sealing: 0 },
      ],
    })
    // Revert one member, as if it had restarted with its old configuration.
    await c.rotateKeys([OLD, NEW])
    const early = (await t.throwsAsync(changeKeys(a, { change: 'remove', id: old }))) as HearsayError
    t.is(early.code, 'ERR_HEARSAY_KEYS')
    t.regex(early.message, /1 of 3 members encrypt with it/)
    const forced = await changeKeys(a, { change: 'remove', id: old, force: true })
    t.false(forced.complete)
    t.is(forced.missing[0]?.name, 'm2')
  },
)

test('invalid key changes are rejected with their cause', async (t) => {
  await using open = await Cluster.start()
  await t.throwsAsync(open.rotateKeys([NEW]), { code: 'ERR_HEARSAY_KEYS', message: /started without keys/ })
  await t.throwsAsync(changeKeys(open, { change: 'install', key: NEW }), { code: 'ERR_HEARSAY_KEYS' })
  await using sealed = await Cluster.start({ keys: [OLD] })
  await t.throwsAsync(sealed.rotateKeys([]), { code: 'ERR_HEARSAY_OPTION' })
  await t.throwsAsync(sealed.rotateKeys(['short']), {
    code: 'ERR_HEARSAY_OPTION',
    message: /keys\[0\] must be 32 bytes/,
  })
  await t.throwsAsync(changeKeys(sealed, { change: 'use', id: keyId(NEW) }), { message: /install it first/ })
  await t.throwsAsync(changeKeys(sealed, { change: 'remove', id: keyId(OLD) }), {
    message: /may still be in use/,
  })
})
