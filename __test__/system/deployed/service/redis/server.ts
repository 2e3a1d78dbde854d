// The twin of examples/service/src/server.ts, on Redis with Sentinel. `installService` compiles it in a copy of the example.
import { setTimeout as sleep } from 'node:timers/promises'
import { createAdapter } from '@socket.io/redis-streams-adapter'
import { RedisStore as SessionStore } from 'connect-redis'
import { Redis } from 'ioredis'
import cron from 'node-cron'
import { pino } from 'pino'
import { RedisStore as RateLimitStore, type RedisReply } from 'rate-limit-redis'
import { createApp } from '../app.js'
import { Database } from '../database.js'
import { env } from '../env.js'
import { pageCache } from './cache.js'
import { RedisPresence } from './presence.js'

const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))
const logger = pino()
const database = new Database(env('DATABASE_URL'), logger)

// During a failover, commands wait and are then sent to the new primary.
const redis = new Redis({
  name: 'wiki',
  sentinels: env('SENTINELS')
    .split(',')
    .map((address) => address.split(':'))
    .map(([host = '', port]) => ({ host, port: Number(port) })),
  // A lost host closes no connection, so only the sentinels can report a failover.
  failoverDetector: true,
  sentinelCommandTimeout: 500,
  disconnectTimeout: 100,
  maxRetriesPerRequest: null,
  // The adapter parses only RESP2 replies.
  protocol: 2,
}).on('error', (error) => logger.warn(error, 'the connection to Redis failed'))

let isDraining = false
const online = new RedisPresence(redis, logger)
const { http, io } = createApp(database, logger, {
  isReady: () => !isDraining,
  sessions: new SessionStore({ client: redis }),
  failedLogins: new RateLimitStore({
    sendCommand: (command = '', ...args: string[]) => redis.call(command, args) as Promise<RedisReply>,
  }),
  pages: pageCache(redis, database),
  adapter: createAdapter(redis),
  online,
  flags: {
    get: async (name) => (await redis.get(`flags/${name}`)) === 'true',
    set: (name, enabled) => redis.set(`flags/${name}`, String(enabled)),
  },
})
await online.refresh()

const pending = new Set<Promise<unknown>>()
function track(work: Promise<unknown>): Promise<unknown> {
  pending.add(work)
  return work.finally(() => pending.delete(work))
}
http.prependListener('request', (_request, response) => {
  if (isDraining) response.setHeader('connection', 'close')
  void track(new Promise((resolve) => response.once('close', resolve)))
})
http.listen(Number(env('PORT')), env('HOST'))

async function report(date: Date): Promise<void> {
  if (await redis.set(`report:${date.getTime()}`, 1, 'EX', 3_600, 'NX')) await database.writeReport(date)
}
const task = cron.schedule(env('REPORT_SCHEDULE'), ({ date }) => track(report(date)), {
  missedExecutionTolerance: 60_000,
})

await stopRequested
isDraining = true
await sleep(5_000)
await task.stop()
await Promise.allSettled(pending)
await io.close()
await online.close()
await Promise.all([redis.quit(), database.close()])
process.exit(0)
