import assert from 'node:assert/strict'
import { eventStream, request } from '../clients.mjs'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'

const HOSTS = ['express', 'connect', 'fastify', 'nest-fastify']
const lines = listing('reference/http.md', 'requireAdmin').split('\n')
/** The listing has alternatives for several frameworks. @param {string} start */
const linesWith = (start) => lines.filter((line) => line.startsWith(start)).join('\n')

export default {
  checks:
    'behind compression, a body parser and a guard, the HTTP API serves writes and event streams in each framework',
  packages: ['compression@1.8.2', 'connect@3.7.0', '@nestjs/platform-fastify@12.7.3'],
  files: {
    'server.mjs': `import 'reflect-metadata'
import { NestFactory } from '@nestjs/core'
import { FastifyAdapter } from '@nestjs/platform-fastify'
import compression from 'compression'
import connect from 'connect'
import express from 'express'
import Fastify from 'fastify'
import { Cluster } from 'hearsay'
import { listen, serve } from './agent.mjs'
const cluster = await Cluster.start({ seeds: process.env.HEARSAY_SEEDS?.split(',') })
function requireAdmin(request, response, next) {
  if (request.headers.cookie === 'admin=1') return next()
  const raw = response.raw ?? response
  raw.writeHead(401).end()
}
${linesWith('const ')}
const hosts = { express: express(), connect: connect() }
for (const app of Object.values(hosts)) {
  app.use(compression({ threshold: 0 })).use(express.json())
  ${linesWith('app.use')}
}
{
  const app = Fastify()
  ${linesWith('app.all')}
  hosts.fastify = (await app.ready()).routing
}
{
  const app = await NestFactory.create({ module: class App {} }, new FastifyAdapter(), { logger: ['error'] })
  ${linesWith('app.getHttpAdapter')}
  await app.init()
  hosts['nest-fastify'] = (await app.getHttpAdapter().getInstance().ready()).routing
}
serve(cluster, {}, await listen((request, response) => hosts[request.headers['x-app']](request, response)))`,
  },
  /** @param {import('../fleet.mjs').Fleet} fleet */
  async run(fleet) {
    /** @param {string} host @param {number} round */
    async function check(host, round) {
      const [writer, watcher] = [fleet.pick(), fleet.pick()].map(({ url }) => `${url}/cluster/v1`)
      const headers = { 'x-app': host, cookie: 'admin=1', 'content-type': 'application/json' }
      const key = encodeURIComponent(`${host}/${round}`)
      const denied = await fetch(`${writer}/members`, { headers: { 'x-app': host } })
      assert.equal(denied.status, 401, await denied.text())
      let value
      const close = eventStream(`${watcher}/watch/${key}`, headers, ({ event, data }) => {
        if (event === 'set') value = JSON.parse(data).value
      })
      fleet.defer(close)
      // The stream reports only writes after it has opened.
      const write = async () => {
        await request(`${writer}/state/${key}`, { method: 'PUT', headers, body: `{"value":${round}}` })
        return value
      }
      await eventually(`an event through ${host}`, write, round)
      close()
    }
    await fleet.disrupt((round) => Promise.all(HOSTS.map((host) => check(host, round))))
  },
}
