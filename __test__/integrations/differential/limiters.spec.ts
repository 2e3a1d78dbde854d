// Each known difference is named here. Those that users notice are also in
// docs/integrations/rate-limit.md.
import './stepped-clock.ts'
import 'reflect-metadata'
import { EventEmitter } from 'node:events'
import fastifyRateLimit from '@fastify/rate-limit'
import { Reflector } from '@nestjs/core'
import { ThrottlerGuard, ThrottlerStorageService } from '@nestjs/throttler'
import test from 'ava'
import { MemoryStore, rateLimit } from 'express-rate-limit'
import Fastify from 'fastify'
import { RateLimiterMemory, RateLimiterRes } from 'rate-limiter-flexible'
import type { Cluster } from '../../../ts/index.ts'
import { fastifyStore, HearsayStore, HearsayThrottlerStorage } from '../../../ts/integrations/rate-limit.ts'
import { RateLimiterHearsay } from '../../../ts/integrations/rate-limiter-flexible.ts'
import type { TestCluster } from '../../../ts/testing.ts'
import { createSteadyCluster } from '../../support/steady.ts'
import {
  type Application,
  type Call,
  compare,
  MICROTASKS,
  type Pick,
  SERVERS,
  several,
  type Untyped,
} from './compare.ts'
import { restoreClock, stopClock } from './stepped-clock.ts'

const PATIENT = { timeoutMs: 60_000 }
const ODD_KEYS = ['', '::1', 'a b', 'ключ', 'x'.repeat(300), 'cut \ud83d', 'nul\0', 42]

let tc: TestCluster
let advance: (ms: number) => number
test.before(async () => {
  tc = await createSteadyCluster(3)
  advance = stopClock()
})
test.after.always(() => {
  restoreClock()
  return tc[Symbol.asyncDispose]()
})

const drawKeys = (pick: Pick, seed: number): unknown[] => [`user ${seed}`, `user ${seed}`, pick(...ODD_KEYS)]

/** The memory stores compute wrong dates from a string, so they get the number. */
const numeric = (value: unknown): unknown => (typeof value === 'string' ? Number(value) : value)

/** A response that records its headers. */
class Response extends EventEmitter {
  statusCode = 200
  writableEnded = true
  headers: Record<string, unknown> = {}
  setHeader(name: string, value: unknown): void {
    this.headers[name] = value
  }
  append = this.setHeader
}

function expressApplication(stores: Untyped[], options: object): Application {
  const keyGenerator = ({ key }: Untyped) => key
  const handler = (_request: unknown, _response: unknown, next: (outcome: string) => void) => next('rejected')
  const limiterOf = (store: Untyped) =>
    rateLimit({ ...options, store, keyGenerator, handler, validate: false })
  const limiters: Untyped[] = stores.map(limiterOf)
  return {
    async perform(server, [name, key]) {
      if (name === 'resetAll') return stores[server].resetAll()
      if (name === 'decrement') return stores[server].decrement(key)
      if (name === 'resetKey') return limiters[server].resetKey(key)
      // The memory store returns its own record, which later calls change.
      if (name === 'getKey') return { ...(await limiters[server].getKey(key)) }
      const [request, response] = [{ key, rateLimit: undefined }, new Response()]
      const outcome = await new Promise((resolve) => limiters[server](request, response, resolve))
      return { outcome, info: request.rateLimit, headers: response.headers }
    },
  }
}

class ExpressReference extends MemoryStore {
  /** Difference: a refund for a key without hits starts no window. */
  override async decrement(key: string) {
    if (this.current.has(key) || this.previous.has(key)) await super.decrement(key)
  }
}

test.serial('express-rate-limit behaves as with its memory store', (t) =>
  compare(t, 12, (pick, seed) => {
    const options = {
      windowMs: pick<unknown>(60_000, '60000', 90_500, 86_400_000),
      limit: pick<unknown>(3, '3', 0, Number.POSITIVE_INFINITY, () => 2),
      standardHeaders: pick<unknown>(false, true, 'draft-7'),
    }
    const memory = new ExpressReference()
    // Difference: limiters with the same prefix share their counts.
    const own = { prefix: `express ${seed}:`, timeoutMs: pick<Untyped>(60_000, '60000') }
    const stores = tc.clusters.map((cluster) => new HearsayStore(cluster, own))
    const keys = drawKeys(pick, seed)
    const names = ['request', 'request', 'request', 'request', 'getKey', 'decrement', 'resetKey']
    return {
      options: { ...options, ...own },
      host: {
        ...expressApplication([memory, memory, memory], { ...options, windowMs: numeric(options.windowMs) }),
        close: () => memory.shutdown(),
      },
      hearsay: expressApplication(stores, options),
      wait: () => advance(pick(0, 0, 500, 20_000, 60_000)),
      drawTick() {
        // The middleware calls the store only after it has awaited the application's functions.
        const calls = several(pick, () => [pick(...names), pick(...keys)]).flatMap((call) => [
          call,
          MICROTASKS,
        ])
        // Difference: `resetAll` is not ordered with concurrent calls.
        return pick<Call[]>(calls, calls, calls, calls, calls, [['resetAll']])
      },
    }
  }),
)

/** Returns the function that performs a call on one Fastify server. */
async function fastifyServer(options: Untyped, route: Untyped, checkStore?: Untyped) {
  const app = Fastify()
  await app.register(fastifyRateLimit, { ...options, keyGenerator: ({ key }: Untyped) => key })
  const hooks: Record<string, Untyped> = {}
  app.addHook('onRoute', ({ method, url, onRequest }) => {
    if (method === 'GET') hooks[url] = (onRequest as Untyped[])[0]
  })
  app.get('/a', () => '').get('/b', () => '')
  for (const url of ['/c', '/d']) app.get(url, { config: { rateLimit: route } }, () => '')
  // Difference: limiters of `createRateLimit` with equal limits share their counts. So there is only one.
  const check = app.createRateLimit({ ...route, store: checkStore }) as Untyped
  return async ([name, key, argument]: Call) => {
    const request = { key, routeOptions: {} }
    if (name === 'check') return check(request, argument)
    const headers: Record<string, unknown> = {}
    const reply = { header: (name: string, value: unknown) => Object.assign(headers, { [name]: value }) }
    const error = await hooks[argument](request, reply).catch((error: Untyped) => error)
    return { headers, status: error?.statusCode, message: error?.message }
  }
}

test.serial('@fastify/rate-limit behaves as with its memory store', (t) =>
  compare(t, 12, async (pick, seed) => {
    const drawLimits = () => ({
      max: pick<unknown>(2, 0, ...[2, '2', Number.POSITIVE_INFINITY, null].map((max) => () => max)),
      timeWindow: pick<unknown>(60_000, '60000', '1 minute', '1 day', () => 90_500),
      continueExceeding: pick<unknown>(false, false, true, 1),
      ban: pick(undefined, 1),
    })
    const [options, route] = [{ ...drawLimits(), exponentialBackoff: pick(false, false, true) }, drawLimits()]
    const memory = await fastifyServer(options, route)
    const storeOf = (cluster: Cluster, name: string) =>
      fastifyStore(cluster, { ...PATIENT, prefix: `${name} ${seed}:` })
    const servers = await Promise.all(
      tc.clusters.map((cluster) =>
        fastifyServer({ ...options, store: storeOf(cluster, 'fastify') }, route, storeOf(cluster, 'check')),
      ),
    )
    const keys = drawKeys(pick, seed)
    // Difference: `exponentialBackoff` lasts as long as its header says. The memory store ends it after one window.
    const checks = options.exponentialBackoff ? [{}] : [{}, {}, { increment: false }, { refund: true }]
    return {
      options: { options, route },
      host: { perform: (_server, call) => memory(call) },
      hearsay: { perform: (server, call) => servers[server]?.(call) },
      wait: () => advance(options.exponentialBackoff ? pick(0, 500) : pick(0, 0, 500, 20_000, 60_000)),
      drawTick: () =>
        several(pick, () =>
          pick<Call>(
            ['request', pick(...keys), pick('/a', '/b', '/c', '/d')],
            ['check', pick(...keys), pick(...checks)],
          ),
        ),
    }
  }),
)

async function nestApplication(storages: Untyped[], throttlers: Untyped[]): Promise<Application> {
  class Controller {
    list() {}
    create() {}
  }
  const options = { throttlers, getTracker: ({ key }: Untyped) => key }
  const guards: Untyped[] = storages.map((storage) => new ThrottlerGuard(options, storage, new Reflector()))
  for (const guard of guards) await guard.onModuleInit()
  return {
    async perform(server, [handler, key]) {
      const response = new Response()
      const context = {
        getClass: () => Controller,
        getHandler: () => Controller.prototype[handler as 'list'],
        switchToHttp: () => ({ getRequest: () => ({ key, headers: {} }), getResponse: () => response }),
      }
      return { outcome: await guards[server].canActivate(context).catch(String), headers: response.headers }
    },
  }
}

test.serial('@nestjs/throttler behaves as with its memory storage', (t) =>
  compare(t, 12, async (pick, seed) => {
    const throttlers = pick(['default'], ['short', 'long']).map((name) => ({
      name,
      ttl: pick<unknown>(60_000, '60000', 59_500.5),
      limit: pick<unknown>(2, '3', 0, Number.MAX_VALUE, () => 4),
      blockDuration: pick<unknown>(undefined, 0, 45_000, '150000'),
    }))
    const memory = new ThrottlerStorageService()
    const own = { ...PATIENT, prefix: `nest ${seed}:` }
    const storages = tc.clusters.map((cluster) => new HearsayThrottlerStorage(cluster, own))
    const keys = drawKeys(pick, seed)
    return {
      options: throttlers,
      host: {
        ...(await nestApplication([memory, memory, memory], throttlers)),
        close: () => memory.onApplicationShutdown(),
      },
      hearsay: await nestApplication(storages, throttlers),
      // Difference: the window is fixed, and not sliding. So the hits of a window either all expire, or none does.
      wait: () => advance(pick(0, 0, 0, 1_000, 1_000, 100_000)),
      drawTick: () => several(pick, () => [pick('list', 'list', 'create'), pick(...keys)]),
    }
  }),
)

function flexibleApplication(limiters: Untyped[], hasBlock: boolean): Application {
  const view = (result: unknown) => {
    if (!(result instanceof RateLimiterRes)) return result instanceof Error ? String(result) : result
    return result.toJSON()
  }
  // With `blockDuration`, the memory limiter marks the hit that starts the block as the first. No store does.
  const rejected = (result: unknown) => ({
    rejected: hasBlock ? { ...(view(result) as object), isFirstInDuration: undefined } : view(result),
  })
  return { perform: (server, [name, ...args]) => limiters[server][name](...args).then(view, rejected) }
}

test.serial('rate-limiter-flexible behaves as with its memory limiter', (t) =>
  compare(t, 20, (pick, seed) => {
    const options = {
      points: pick(3, 3, 1, 0),
      duration: pick(60, 60, 0.5, 0, 86_400),
      blockDuration: pick<Untyped>(undefined, undefined, 90, '90'),
      // Limiters without a prefix share their counts, so only one seed has none.
      keyPrefix: seed === 1 ? '' : `flexible ${seed}`,
    }
    const memory = new RateLimiterMemory(options)
    const limiters = tc.clusters.map(
      (storeClient) => new RateLimiterHearsay({ ...options, ...PATIENT, storeClient }),
    )
    const keys = seed === 1 ? ODD_KEYS : drawKeys(pick, seed)
    const hasBlock = options.blockDuration !== undefined
    const drawCall = (): Call => {
      // Difference: points can be fractional. The memory limiter truncates them.
      const [key, points] = [pick(...keys), pick(undefined, 1, 1, 2, 0)]
      const custom = pick(undefined, undefined, { customDuration: pick<unknown>(30, '30', 0) })
      return pick<Call>(
        ['consume', key, points, custom],
        ['consume', key],
        ['get', key],
        ['delete', key],
        [pick('penalty', 'reward'), key, points, custom],
        pick<Call>(
          ['block', key, pick<unknown>(30, '30', 0)],
          ['set', key, pick(0, 2), pick(30, 0, undefined)],
        ),
      )
    }
    return {
      options,
      host: flexibleApplication(
        SERVERS.map(() => memory),
        hasBlock,
      ),
      hearsay: flexibleApplication(limiters, hasBlock),
      wait: () => advance(pick(0, 0, 0, 250, 20_000, 60_000)),
      // Difference: the block is a second request, which overwrites the calls that were sent meanwhile.
      drawTick: () => (hasBlock ? [drawCall()] : several(pick, drawCall)),
    }
  }),
)
