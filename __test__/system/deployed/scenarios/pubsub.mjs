import assert from 'node:assert/strict'
import { COMMENTS_SCHEMA, comment, eventStream, fanOut, post, subscribeToComments } from '../clients.mjs'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'
import { compile } from '../project.mjs'

const PAGE = 'integrations/pubsub.md'

export default {
  checks: 'Yoga delivers once and in order, and tRPC subscriptions and streams resume on another server',
  files: {
    'server.mjs': await compile(`import { initTRPC } from '@trpc/server'
import { createHTTPHandler } from '@trpc/server/adapters/standalone'
import { createSchema, createYoga } from 'graphql-yoga'
import { Cluster } from 'hearsay'
import { z } from 'zod'
import { listen, serve } from './agent.mjs'
const cluster = await Cluster.start({ seeds: process.env.HEARSAY_SEEDS?.split(',') })
${listing(PAGE, 'createPubSub')}
const resolvers = {
  Subscription: { commented: { subscribe: () => pubSub.subscribe('commented') } },
  Mutation: { comment: (_, commented) => pubSub.publish('commented', { commented }) },
}
const yoga = createYoga({ schema: createSchema({ typeDefs: ${COMMENTS_SCHEMA}, resolvers }) })
const t = initTRPC.create()
const message = z.object({ room: z.string(), text: z.string() })
${listing(PAGE, 'HearsayEvents')}
const trpc = createHTTPHandler({ router })
${listing(PAGE, 'createResumableStreamContext')}
let writer, resumed
async function read(stream) {
  let text = ''
  for await (const part of stream) text += part
  return text
}
serve(cluster, {
  async begin(id, text) {
    read(await streams.resumableStream(id, () => new ReadableStream({ start: (controller) => { writer = controller } })))
    writer.enqueue(text)
  },
  async resume(id) {
    const stream = await streams.resumeExistingStream(id)
    resumed = stream && read(stream)
    return Boolean(stream)
  },
  finish(text) {
    writer.enqueue(text)
    writer.close()
  },
  resumed: () => resumed,
}, await listen((request, response) => (request.url.startsWith('/graphql') ? yoga : trpc)(request, response)))`),
  },
  async run(fleet) {
    const yoga = fanOut(fleet, subscribeToComments, comment)
    const [said, heard] = [[], []]
    let lastId = '0'
    async function trpc(round) {
      const publisher = fleet.pick()
      for (const text of [`${round}a`, `${round}b`]) {
        said.push(text)
        await post(`${publisher.url}/say`, { room: 'lobby', text })
      }
      const url = `${fleet.pick().url}/heard?input=${encodeURIComponent('{"room":"lobby"}')}`
      const close = eventStream(url, { 'last-event-id': lastId }, ({ id, data }) => {
        if (id === undefined) return
        lastId = id
        heard.push(JSON.parse(data).text)
      })
      await eventually('the events of tRPC', () => heard, said).finally(close)
    }
    async function stream(round) {
      const [writer, reader] = [fleet.pick(), fleet.pick()]
      await writer.call('begin', `answer-${round}`, 'first ')
      assert.ok(await reader.call('resume', `answer-${round}`), `${reader.name} cannot resume the stream`)
      await writer.call('finish', 'second')
      assert.equal(await reader.call('resumed'), 'first second')
    }
    await fleet.disrupt(async (round) => {
      for (const check of [yoga, trpc, stream]) await check(round)
    })
  },
}
