import assert from 'node:assert/strict'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'

const PAGE = 'integrations/rate-limit.md'

export default {
  checks: 'Express, Fastify and rate-limiter-flexible count together, and a block outlives all servers',
  files: {
    'server.mjs': `import express from 'express'
import Fastify from 'fastify'
import { listen, serve } from './agent.mjs'
let app = express().set('trust proxy', 1)
${listing(PAGE, 'express-rate-limit')}
const hosts = { express: app.get('/', (_, response) => response.end()) }
app = Fastify({ trustProxy: true })
${listing(PAGE, 'fastifyStore')}
await app.get('/', async () => '').ready()
hosts.fastify = app.routing
const user = String(process.pid)
${listing(PAGE, 'RateLimiterHearsay')}
const consume = (key) => limiter.consume(key).then(() => true, (refusal) => refusal instanceof Error ? Promise.reject(refusal) : false)
serve(cluster, { consume }, await listen((request, response) => hosts[request.headers['x-app']](request, response)))`,
  },
  async run(fleet) {
    let clients = 0
    async function remaining(host) {
      const headers = { 'x-app': host, 'x-forwarded-for': `127.1.${++clients >> 8}.${clients & 255}` }
      const counts = []
      for (let hit = 0; hit < 4; hit++) {
        const response = await fetch(fleet.pick().url, { headers })
        assert.equal(response.status, 200, await response.text())
        counts.push(Number(response.headers.get('x-ratelimit-remaining')))
      }
      return counts
    }
    const allowed = (key) => fleet.each((server) => server.call('consume', key))
    // Enough keys that the killed server owns some.
    const blocked = Array.from({ length: 12 }, (_, index) => `blocked-${index}`)
    for (const key of blocked) await eventually('a block', () => allowed(key), [false, false, false])
    await fleet.disrupt(async () => {
      // Each attempt is a new client: a server counts alone if the owner takes over 250 ms.
      for (const host of ['express', 'fastify'])
        await eventually(`one count with ${host}`, () => remaining(host), [99, 98, 97, 96])
    })
    for (const key of blocked) assert.ok((await allowed(key)).includes(false), `${key} is no longer blocked`)
  },
}
