// NATS by its own client; values by its key-value store.
import { need } from './need.mjs'

const { connect } = need('@nats-io/transport-node')
const { Kvm } = need('@nats-io/kv')
/** Bytes after which the sender waits until the server has them. */
const FLUSH_BYTES = 4e6

export async function start({ name, where }) {
  const connection = await connect({ servers: `127.0.0.1:${where}`, name })
  const values = await new Kvm(connection).create('bench')
  let unflushed = 0
  return {
    where,
    full: () => connection.flush(),
    subscribe: (take) =>
      void connection.subscribe('bench', { callback: (_, message) => take(message.json()) }),
    publish(payload) {
      const text = JSON.stringify(payload)
      connection.publish('bench', text)
      unflushed += text.length
    },
    relieve: async () => {
      if (unflushed < FLUSH_BYTES) return
      unflushed = 0
      await connection.flush()
    },
    respond: () =>
      void connection.subscribe('echo', {
        callback: (_, asked) => asked.respond(JSON.stringify(asked.json())),
      }),
    request: async (payload) =>
      (await connection.request('echo', JSON.stringify(payload), { timeout: 5_000 })).json(),
    set: (payload) => void values.put('key', JSON.stringify(payload)),
    async watch(take) {
      const changes = await values.watch({ key: 'key' })
      void (async () => {
        for await (const entry of changes) take(entry.json())
      })()
    },
  }
}
