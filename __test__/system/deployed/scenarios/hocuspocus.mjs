import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import WebSocket from 'ws'
import * as Y from 'yjs'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'

const rows = new Map()
const DRAFTS = ['a', 'b', 'c', 'd']

/** The provider removes its listeners before it closes a socket, and ws emits an error if that is still connecting. */
class Socket extends WebSocket {
  close() {
    this.on('error', () => {})
    super.close()
  }
}

function storedText() {
  const document = new Y.Doc()
  if (rows.has('notes')) Y.applyUpdate(document, rows.get('notes'))
  return document.getText('text').toString()
}

export default {
  checks: 'a user who reloads onto another server loses no change, and the database ends with all of them',
  packages: [
    // Later releases of version 3 break its early providers.
    '@hocuspocus/common@4.11.0',
    '@hocuspocus/extension-database@4.11.0',
    '@hocuspocus/provider@4.11.0',
    '@hocuspocus/server@4.11.0',
  ],
  database: {
    fetch: (name) => rows.get(name) ?? null,
    store: (name, state) => void rows.set(name, state),
  },
  files: {
    'provider.mjs': "export * from '@hocuspocus/provider'",
    'server.mjs': `import { query, started } from './agent.mjs'
const fetch = ({ documentName }) => query('fetch', documentName)
// Early releases of Hocuspocus 3, which have no saveMutex, exit with an unhandled rejection if a store fails.
const store = (data) =>
  query('store', data.documentName, data.state).catch((error) => data.document.saveMutex ? Promise.reject(error) : store(data))
${listing('integrations/hocuspocus.md', 'HearsayDocuments', { 'port: 8080': "port: Number(process.env.PORT), address: '127.0.0.1'" })}
started(cluster)`,
  },
  async run(fleet) {
    const { HocuspocusProvider, HocuspocusProviderWebsocket } = await import(
      pathToFileURL(join(fleet.directory, 'provider.mjs'))
    )
    /** Opens a document, again if the load fails, and waits until it contains `expected`. */
    async function open(name, expected, server = fleet.pick()) {
      const socket = new HocuspocusProviderWebsocket({
        url: `ws://127.0.0.1:${server.port}`,
        WebSocketPolyfill: Socket,
      })
      const provider = new HocuspocusProvider({ websocketProvider: socket, name, token: 'user' })
      const close = () => {
        provider.destroy()
        socket.destroy()
      }
      fleet.defer(close)
      const isLoaded = await new Promise((resolve) => {
        provider.on('synced', () => resolve(true))
        provider.on('authenticationFailed', () => resolve(false))
        provider.attach()
      })
      if (!isLoaded) {
        close()
        return open(name, expected, server)
      }
      const text = provider.document.getText('text')
      await eventually(
        `${name} on ${server.name}`,
        () => text.toString().includes(expected) || text.toString(),
      )
      async function type(word) {
        text.insert(text.length, word)
        await eventually('the confirmation', () => provider.hasUnsyncedChanges, false)
      }
      return { type, close }
    }
    // No other server has a draft open, so the reload races with the store and the unload.
    async function reload(name, word) {
      const [first, second] = [fleet.pick(), fleet.pick()]
      const before = await open(name, '', first)
      await before.type(word)
      before.close()
      const after = await open(name, word, second)
      after.close()
    }
    let typed = ''
    // A reader stays until the next round, so that an unstored change is on two servers when one is killed.
    let reader
    await fleet.disrupt(async (round) => {
      await Promise.all(DRAFTS.map((name) => reload(name, `(${round})`)))
      const writer = await open('notes', typed)
      reader?.close()
      await writer.type(`${round} `)
      typed += `${round} `
      writer.close()
      reader = await open('notes', typed)
    })
    reader.close()
    // Hocuspocus repeats a failed store only with the next change.
    await eventually('the stored text', async () => {
      const writer = await open('notes', typed)
      await writer.type('.')
      writer.close()
      return storedText().startsWith(typed) || storedText()
    })
  },
}
