// Runs seeded sequences of requests on the host's in-memory session store, and on hearsay over three members.
// `HEARSAY_SIM_SEEDS` selects other seeds.
//
// The comparison allows for these differences, and for no others:
// 1. A session that has ended cannot be written again (both references).
// 2. A request that leaves its cookie unchanged does not store it (`ExpressReference`).
// 3. A session is stored as JSON, and removed when it expires (`FastifyReference`).
// 4. A renewal is stored only when it is due, so the stored expiry is not compared (`describe`).
// 5. `all` returns an array (`list`).
import { mock } from 'node:test'
import fastifySession from '@fastify/session'
import test, { type ExecutionContext } from 'ava'
// @ts-expect-error: its types are in a separate package
import session from 'express-session'
import {
  HearsaySessions,
  type SessionCallback,
  type SessionData,
} from '../../../ts/integrations/express-session.ts'
import { createPatientCluster } from '../../support/cluster.ts'
import { seeds } from '../../support/seeded.ts'
import { expressSite, fastifySite } from './sessions/sites.ts'
import { drawSteps, HOUR_MS, pickerOf, run, type Site, type Step } from './sessions/steps.ts'

const { first, count } = seeds(12)
const MAX_AGES = [HOUR_MS, HOUR_MS, HOUR_MS, undefined]

const hasExpired = ({ cookie }: SessionData): boolean =>
  Boolean(cookie.expires) && new Date(cookie.expires).getTime() <= Date.now()

class ExpressReference extends session.MemoryStore {
  declare sessions: Record<string, string>
  readonly #ended = new Set<string>()

  set(sid: string, data: SessionData, callback: SessionCallback) {
    if (this.#ended.has(sid) || hasExpired(data)) this.destroy(sid, callback)
    else super.set(sid, data, callback)
  }

  touch(sid: string, data: SessionData, callback: SessionCallback) {
    if (!data.req.hasChangedCookie) setImmediate(callback)
    else if (sid in this.sessions && hasExpired(data)) this.destroy(sid, callback)
    else super.touch(sid, data, callback)
  }

  destroy(sid: string, callback: SessionCallback) {
    this.#ended.add(sid)
    super.destroy(sid, callback)
  }

  clear(callback: SessionCallback) {
    for (const sid of Object.keys(this.sessions)) this.#ended.add(sid)
    super.clear(callback)
  }
}

/** The map of the in-memory store of @fastify/session. */
class FastifyReference extends Map<string, SessionData> {
  readonly #ended = new Set<string>()

  override set(sid: string, data: SessionData) {
    if (hasExpired(data)) this.delete(sid)
    return this.#ended.has(sid) ? this : super.set(sid, JSON.stringify(data))
  }

  override delete(sid: string) {
    this.#ended.add(sid)
    return super.delete(sid)
  }

  override get(sid: string) {
    return JSON.parse(super.get(sid) ?? 'null')
  }
}

const members = await createPatientCluster(3)
const storesFor = (name: string) =>
  members.clusters.map((cluster) => new HearsaySessions(cluster, { name, timeoutMs: 60_000 }))

test.before(() => mock.timers.enable({ apis: ['Date'], now: Date.now() }))
test.after.always(async () => {
  mock.timers.reset()
  await members[Symbol.asyncDispose]()
})

/** Fails at the first observation in which the sites differ. */
async function compare(t: ExecutionContext, steps: Step[], reference: Site, site: Site, label: string) {
  const startedAt = Date.now()
  const expected = await run(reference, steps, startedAt)
  const actual = await run(site, steps, startedAt)
  for (const [n, seen] of expected.entries()) t.deepEqual(actual[n], seen, `${label}, observation ${n}`)
  t.is(actual.length, expected.length, label)
}

test.serial("under Express, the store behaves like express-session's MemoryStore", async (t) => {
  t.timeout(600_000)
  for (let seed = first; seed < first + count; seed++) {
    const pick = pickerOf(seed)
    const options = {
      cookie: { maxAge: pick(MAX_AGES) },
      resave: pick([false, false, false, true]),
      rolling: pick([false, true]),
      saveUninitialized: pick([false, true]),
      unset: pick(['keep', 'destroy']),
    }
    const steps = drawSteps(pick, {
      savesUnchanged: options.resave,
      rejectsStaleChanges: false,
      maxAges: [Number.POSITIVE_INFINITY],
    })
    await using reference = await expressSite([new ExpressReference()], options)
    await using site = await expressSite(storesFor(`express ${seed}`), options)
    await compare(t, steps, reference, site, `seed ${seed}, ${JSON.stringify(options)}`)
  }
})

test.serial("under Fastify, the store behaves like @fastify/session's MemoryStore", async (t) => {
  t.timeout(600_000)
  // Before version 11.2, a change could bring back a session that was regenerated or destroyed.
  const rejectsStaleChanges = 'compareAndSet' in fastifySession.MemoryStore.prototype
  for (let seed = first; seed < first + count; seed++) {
    const pick = pickerOf(seed)
    const maxAge = pick(MAX_AGES)
    const options = {
      cookie: { secure: false, ...(maxAge && { maxAge }) },
      rolling: pick([false, true]),
      saveUninitialized: pick([false, true]),
    }
    const steps = drawSteps(pick, { savesUnchanged: options.rolling, rejectsStaleChanges, maxAges: [] })
    await using reference = await fastifySite(
      [new fastifySession.MemoryStore(new FastifyReference())],
      options,
    )
    await using site = await fastifySite(storesFor(`fastify ${seed}`), options)
    await compare(t, steps, reference, site, `seed ${seed}, ${JSON.stringify(options)}`)
  }
})
