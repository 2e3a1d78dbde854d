import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import WebSocket from 'ws'
import * as Y from 'yjs'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'

let row = null

function storedText() {
  const document = new Y.Doc()
  if (row) Y.applyUpdate(document, row)
  return document.getText('text').toString()
}

export default {
  checks: 'a user who reloads onto another server loses no change, and the database ends with all of them',
  packages: [
    '@hocuspocus/extension-database@4.7.0',
    '@hocuspocus/provider@4.8.0',
    '@hocuspocus/server@4.8.0',
  ],
  database: {
    fetch: () => row,
    store(state) {
      row = state
    },
  },
  files: {
    'provider.mjs': "export * from '@hocuspocus/provider'",
    'server.mjs': `import { query, started } from './agent.mjs'
const fetch = () => query('fetch')
const store = ({ state }) => query('store', state)
${listing('integrations/hocuspocus.md', 'HearsayDocuments', { 'port: 8080': "port: Number(process.env.PORT), address: '127.0.0.1'" })}
started(cluster)`,
  },
  async run(fleet) {
    const { HocuspocusProvider, HocuspocusProviderWebsocket } = await import(
      pathToFileURL(join(fleet.directory, 'provider.mjs'))
    )
    let typed = ''
    /** Opens the document on the next server, again if the load fails, and waits for all that was typed. */
    async function open() {
      const { name, port } = fleet.pick()
      const socket = new HocuspocusProviderWebsocket({
        url: `ws://127.0.0.1:${port}`,
        WebSocketPolyfill: WebSocket,
      })
      const provider = new HocuspocusProvider({ websocketProvider: socket, name: 'notes', token: 'user' })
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
        return open()
      }
      const text = provider.document.getText('text')
      await eventually(`the text on ${name}`, () => text.toString(), typed)
      async function type(word) {
        text.insert(text.length, word)
        typed += word
        await eventually('the confirmation', () => provider.hasUnsyncedChanges, false)
      }
      return { type, close }
    }
    // A reader stays until the next round, so that an unstored change is on two servers when one is killed.
    let reader
    await fleet.disrupt(async (round) => {
      const writer = await open()
      reader?.close()
      await writer.type(`${round} `)
      writer.close()
      reader = await open()
    })
    reader.close()
    // Hocuspocus repeats a failed store only with the next change.
    const all = typed
    await eventually('the stored text', async () => {
      const writer = await open()
      await writer.type('.')
      writer.close()
      return storedText().startsWith(all) || storedText()
    })
  },
}
