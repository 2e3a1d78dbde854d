// Redis by ioredis: pub/sub. One connection sends, the other one receives, because a connection that subscribes can do nothing else.
import { need } from './need.mjs'

const { Redis } = need('ioredis')
/** The sender waits while more bytes than this have no answer of the server. */
const WAITING_MAX = 4e6

export async function start({ where }) {
  const options = { port: Number(where), host: '127.0.0.1', enableAutoPipelining: true }
  const [sender, receiver] = [new Redis(options), new Redis({ ...options, enableAutoPipelining: false })]
  await sender.ping()
  const takers = new Map()
  receiver.on('message', (channel, text) => takers.get(channel)(JSON.parse(text)))
  const on = async (channel, take) => {
    takers.set(channel, take)
    await receiver.subscribe(channel)
  }
  let waiting = 0
  let relieved = () => {}
  const asked = new Map()
  let next = 0
  return {
    where,
    subscribe: (take) => on('bench', take),
    publish(payload) {
      const text = JSON.stringify(payload)
      waiting += text.length
      const end = () => {
        waiting -= text.length
        if (waiting < WAITING_MAX) relieved()
      }
      sender.publish('bench', text).then(end, end)
    },
    relieve: async () => {
      if (waiting >= WAITING_MAX) await new Promise((resolve) => (relieved = resolve))
    },
    // Requests have a channel for the answers, as in the Redis transport of NestJS.
    respond: () => on('echo', (request) => void sender.publish('reply', JSON.stringify(request))),
    prepare: () =>
      on('reply', ({ id, payload }) => {
        asked.get(id)(payload)
        asked.delete(id)
      }),
    request: (payload) =>
      new Promise((resolve) => {
        const id = next++
        asked.set(id, resolve)
        void sender.publish('echo', JSON.stringify({ id, payload }))
      }),
    // The value is stored and published in one round trip.
    set(payload) {
      const text = JSON.stringify(payload)
      void sender.pipeline().set('key', text).publish('key', text).exec()
    },
    watch: (take) => on('key', take),
  }
}
