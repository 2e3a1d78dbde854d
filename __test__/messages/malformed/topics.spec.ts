import { readdirSync, readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { encodePayload, ZERO_COPY_CODEC } from '../../../ts/common/codec.ts'
import { attempt, HearsayError } from '../../../ts/common/errors.ts'
import { Cluster } from '../../../ts/index.ts'
import type { MessageRouter } from '../../../ts/messages/router.ts'
import type { Space } from '../../../ts/messages/topic.ts'
import { seeded } from '../../support/seeded.ts'
import { mutate, mutateBytes } from './mutate.ts'
import { type Everything, openEverything } from './server.ts'
import { type Listened, Traffic } from './traffic.ts'

// An uncaught exception or an unhandled rejection in any of these tests fails the file.

const SEED = Number(process.env.SEED ?? 1)
const MUTATIONS = Number(process.env.MUTATIONS ?? 60)
const USE_TIMEOUT_MS = 90_000
/** Topics whose payload is ignored or defined by the application, so that every shape is valid. */
const OPAQUE = [/^graphql-/, /^cache\/pages anew$/, /^presence who$/, /^next-use-cache clock$/]

const traffic = new Traffic()
const errors: unknown[] = []
const clusters: Cluster[] = []
const servers: Everything[] = []
/** A member without integrations, which plays the part of another release. */
let other: Cluster
let raw: MessageRouter
let rounds = 0

const spaceOf = ({ space }: Listened): string =>
  space?.prefix.slice('\0hearsay/'.length, -1) ?? 'hearsay/operator'
const nameOf = (listened: Listened): string => `${spaceOf(listened)} ${listened.topic}`
const rawSpace = ({ space }: Listened): Space => ({
  name: 'any',
  prefix: space?.prefix ?? '',
  codec: 'bytes',
})
const counted = (space: string): number => clusters[0]?.metrics().malformed[space] ?? Number.NaN

async function start(name: string): Promise<Cluster> {
  const cluster = await Cluster.start({
    name,
    logger: {},
    seeds: clusters.slice(0, 1).map(({ self }) => self.address),
  })
  await cluster.on('error', (error) => errors.push(error)).ready({ timeoutMs: 60_000 })
  return cluster
}

/** Uses each integration once. Its calls may fail, but only with typed errors. */
async function exercise(server: Everything): Promise<void> {
  const round = rounds++
  // Some clients wait without a timeout, and would otherwise hang the whole run.
  const overdue = sleep(USE_TIMEOUT_MS, undefined, { ref: false })
  const uses = Object.entries(server.uses).map(([name, use]) => {
    const used = (async () => use(round))().catch((error) => {
      if (!(error instanceof HearsayError)) errors.push(error)
    })
    return Promise.race([used, overdue.then(() => Promise.reject(new Error(`${name} did not finish`)))])
  })
  await Promise.all(uses)
}

/** Sends `bytes` on a topic: as a request to the first member, or as a broadcast. */
async function feed(listened: Listened, bytes: Uint8Array): Promise<void> {
  const { kind, topic } = listened
  if (kind === 'subscribe')
    await raw.broadcast(topic, bytes, rawSpace(listened)).reached({ timeoutMs: 60_000 })
  else await raw.request('a', topic, bytes, { timeoutMs: 2_000 }, rawSpace(listened)).catch(() => {})
}

/** Returns an encoded mutation of a random sample. */
function mutated({ space }: Listened, samples: unknown[], random: () => number): Uint8Array {
  const sample = samples[Math.floor(random() * samples.length)]
  const codec = space?.codec ?? 'json'
  if (codec === ZERO_COPY_CODEC)
    return mutateBytes(Buffer.from((sample as Uint8Array | undefined) ?? []), random)
  return (
    attempt(() => encodePayload(codec, '', mutate(sample, random, codec === 'json'))) ?? Buffer.from('null')
  )
}

/** Returns the topics that stay open for the lifetime of the first member. */
const lasting = (): Listened[] =>
  [...traffic.listened.values()].filter(
    ({ topic }) => !/:rs:chunk:|:rs:request:[^a]|^topic room\d/.test(topic),
  )

test.before(async () => {
  // Yjs logs the corrupt updates that it rejects.
  console.error = () => {}
  for (const name of ['a', 'b', 'c']) {
    const cluster = await start(name)
    clusters.push(cluster)
    servers.push(await openEverything(cluster))
  }
  for (let i = 0; i < 3; i++) for (const server of servers) await exercise(server)
  // Make one member leave, to record the handover of sessions, events, counts and values.
  await servers.pop()?.close()
  await clusters.pop()?.leave()
  traffic.isRecording = false
  other = await start('other')
  raw = traffic.newest
})

test.after.always(async () => {
  await Promise.all(servers.map((server) => server.close()))
  await Promise.all([...clusters, other].map((cluster) => cluster?.stop()))
})

test.serial(
  'every subscribe and respond call in the sources uses the validating wrapper and is exercised here',
  (t) => {
    const root = new URL('../../../ts/', import.meta.url)
    for (const path of readdirSync(root, { recursive: true, encoding: 'utf8' })) {
      const file = path.replaceAll('\\', '/')
      if (!file.endsWith('.ts') || file.startsWith('messages/')) continue
      const code = readFileSync(new URL(file, root), 'utf8').replace(/^\s*(\/?\*|\/\/).*$/gm, '')
      const receivers = [...code.matchAll(/(\w*)\s*\.(?:subscribe|respond)[(<]/g)].map(([, name]) => name)
      // The event log and the resumable-stream client have unrelated methods with the same name.
      const calls = receivers.filter((name) => name !== 'log' && name !== 'subscriber')
      if (file !== 'operation/operator/attach.ts') for (const name of calls) t.is(name, 'inbound', file)
      t.is(traffic.callers.get(file)?.size ?? 0, calls.length, `open the topics of ${file} in server.ts`)
    }
  },
)

test.serial('valid traffic is never counted as malformed', (t) => {
  t.deepEqual(errors, [])
  for (const cluster of clusters) {
    const counts = cluster.metrics().malformed
    for (const listened of lasting()) t.is(counts[spaceOf(listened)], 0, nameOf(listened))
  }
})

test.serial('every internal topic drops and counts a payload of an unknown shape', async (t) => {
  for (const listened of lasting()) {
    const isOpaque = OPAQUE.some((pattern) => pattern.test(nameOf(listened)))
    const undecodable = isOpaque && listened.space?.codec === ZERO_COPY_CODEC ? [] : ['{"version']
    for (const text of [...undecodable, ...(isOpaque ? [] : ['{"version":2,"metadata":2}', 'null'])]) {
      const before = counted(spaceOf(listened))
      await feed(listened, Buffer.from(text))
      for (const end = Date.now() + 5_000; counted(spaceOf(listened)) === before && Date.now() < end;)
        await sleep(2)
      t.is(counted(spaceOf(listened)), before + 1, `${nameOf(listened)}: ${text}`)
    }
  }
  t.deepEqual(errors, [])
  t.true(
    clusters[0]
      ?.prometheus()
      .includes(`hearsay_malformed_total{space="hocuspocus"} ${counted('hocuspocus')}\n`),
  )
})

test.serial('mutations of valid answers cause only typed errors', async (t) => {
  const random = seeded(SEED)
  const before = counted('rate-limit') + counted('nestjs') + counted('events')
  const ends = lasting()
    .filter(({ kind, space }) => kind === 'respond' && space !== undefined)
    .map((listened) => {
      const answer = (): Uint8Array => mutated(listened, listened.answers, random)
      return attempt(() => raw.respond(listened.topic, answer, undefined, rawSpace(listened)))
    })
  // Rate limiters query only members that have announced themselves.
  const announcement = { key: '', windowMs: 0, max: 0, isOpening: true }
  await other.namespace('rate-limit', { codec: 'json' }).request('a', 'count', announcement)
  for (let i = 0; i < MUTATIONS / 10; i++) await exercise(servers[0] as Everything)
  for (const end of ends) end?.()
  t.deepEqual([...errors, ...traffic.untyped], [])
  t.true(counted('rate-limit') + counted('nestjs') + counted('events') > before)
})

test.serial('mutations of valid values in the state cause only typed errors', async (t) => {
  const random = seeded(SEED)
  const before = counted('mqtt')
  const spaces = Object.keys(clusters[1]?.metrics().malformed ?? {}).filter(
    (name) => !name.startsWith('hearsay/'),
  )
  const states = new Set(spaces.map((name) => clusters[1]?.namespace(name).state))
  const values = traffic.values.filter(({ state }) => states.has(state))
  const bytes = other.namespace('mqtt', { codec: 'bytes' }).state
  for (let i = 0; i < MUTATIONS / 20; i++) {
    for (const { state, key, value } of values) attempt(() => state.set(key, mutate(value, random, true)))
    for (const prefix of ['s/', 'o/', 'r/', 'w/']) bytes.set(`${prefix}undecodable`, Buffer.from('{'))
    const last = values.at(-1)
    await Promise.all([bytes.spread('w/undecodable'), last?.state.spread(last.key)])
    await exercise(servers[0] as Everything)
  }
  t.deepEqual([...errors, ...traffic.untyped], [])
  t.true(counted('mqtt') > before)
})

test.serial('no mutation of a valid message or request throws in the receiver', async (t) => {
  const random = seeded(SEED)
  for (const listened of lasting()) {
    const payloads = Array.from({ length: MUTATIONS }, () => mutated(listened, listened.payloads, random))
    await Promise.all(payloads.map((bytes) => feed(listened, bytes)))
  }
  await exercise(servers[0] as Everything)
  t.deepEqual([...errors, ...traffic.untyped], [])
})
