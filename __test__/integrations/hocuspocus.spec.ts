import { EventEmitter } from 'node:events'
import { setImmediate } from 'node:timers/promises'
import * as hocuspocus from '@hocuspocus/server'
import { type DirectConnection, type Extension, Hocuspocus } from '@hocuspocus/server'
import test, { type ExecutionContext } from 'ava'
import { applyUpdate, Doc, encodeStateAsUpdate, mergeUpdates } from 'yjs'
import { installedVersion } from '../../ts/common/supported.ts'
import type { Cluster } from '../../ts/index.ts'
import { HearsayDocuments } from '../../ts/integrations/hocuspocus.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { Editor } from '../support/hocuspocus.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION } from '../support/steady.ts'
import { until } from '../support/until.ts'

/** An in-memory database for one document. */
class Database implements Extension {
  state: Uint8Array | undefined
  times = 0
  async onLoadDocument({ document }: { document: Doc }): Promise<void> {
    if (this.state !== undefined) applyUpdate(document, this.state)
  }
  async onStoreDocument({ document }: { document: Doc }): Promise<void> {
    this.times++
    this.state = encodeStateAsUpdate(document)
  }
}

const IS_VERSION_3 = !('isTransactionOrigin' in (hocuspocus as object))
/** Version 3 turns a failed store into an unhandled rejection. */
const withFailedStores = IS_VERSION_3 ? test.skip : test

function flushStores(server: Hocuspocus): void {
  for (const name of server.documents.keys()) server.debouncer.executeNow(`onStoreDocument-${name}`)
}

const contextIn = (payload: object): unknown =>
  (payload as Record<string, unknown>)[IS_VERSION_3 ? 'context' : 'lastContext']

function serve(
  t: ExecutionContext,
  clusters: readonly Cluster[],
  database: Database = new Database(),
  debounce = 20,
): Hocuspocus[] {
  return clusters.map((cluster) => {
    const extensions = [new HearsayDocuments(cluster, hocuspocus, { timeoutMs: 60_000 }), database]
    const server = new Hocuspocus({ extensions, debounce, quiet: true })
    // Debounced stores and open documents have timers that keep the process alive.
    t.teardown(() => {
      flushStores(server)
      for (const document of server.documents.values()) document.destroy()
    })
    return server
  })
}

const write = (connection: DirectConnection, text: string): Promise<void> =>
  connection.transact((document) => document.getText('t').insert(document.getText('t').length, text))
/** In version 3, only the changes of a WebSocket connection have an origin with a context. */
async function writeWithContext(connection: DirectConnection, text: string): Promise<void> {
  if (!IS_VERSION_3) return write(connection, text)
  const { document, context } = connection as unknown as { document: Doc; context: unknown }
  document.transact(() => document.getText('t').insert(0, text), { context })
}
const textOf = (connection: DirectConnection): string => {
  const { document } = connection as unknown as { document: Doc | null }
  return document?.getText('t').toString() ?? ''
}
const sorted = (text: string): string => [...text].sort().join('')

staggerTests()

test('concurrent edits on several servers converge, and the last store has them all', async (t) => {
  await using tc = await createSteadyCluster(3)
  const database = new Database()
  const servers = serve(t, tc.clusters, database)
  const all = await Promise.all(servers.map((server) => server.openDirectConnection('notes')))
  await Promise.all(all.map((one, i) => write(one, 'abc'[i] ?? '')))
  await until(() => !all.some((one) => textOf(one).length < 3))
  t.is(new Set(all.map(textOf)).size, 1, 'all have the same order')
  t.is(sorted(textOf(all[0] as DirectConnection)), 'abc')

  // This exceeds the size limit of one message.
  await write(all[1] as DirectConnection, 'x'.repeat(1_500_000))
  await until(() => !all.some((one) => textOf(one).length < 1_500_003))

  const stateless: string[] = []
  servers[2]?.documents.get('notes')?.on('update', () => stateless.push('an update was applied twice'))
  servers[0]?.documents.get('notes')?.awareness.setLocalState({ name: 'Ann' })
  const id = servers[0]?.documents.get('notes')?.awareness.clientID ?? 0
  await until(() => servers[2]?.documents.get('notes')?.awareness.getStates().get(id)?.name === 'Ann')
  t.deepEqual(stateless, [])

  await Promise.all(all.map((one) => one.disconnect()))
  await until(() => !servers.some((server) => server.documents.size > 0))
  const [again] = await Promise.all([servers[1]?.openDirectConnection('notes')])
  t.is(textOf(again as DirectConnection).length, 1_500_003, 'the last store had all changes')
})

test('opening a document fetches the changes that other servers have not stored yet', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = serve(t, tc.clusters, new Database(), 60_000) as [Hocuspocus, Hocuspocus]
  const first = await a.openDirectConnection('notes')
  await write(first, 'x'.repeat(1_200_000))
  const second = await b.openDirectConnection('notes')
  t.is(textOf(second).length, 1_200_000)
})

test('a server that does not answer the fetch of a document counts as a fallback', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [cluster, silent] = tc.clusters as [Cluster, Cluster]
  silent.namespace('hocuspocus', { codec: 'bytes' }).respond('state notes', () => new Promise(() => {}))
  const extensions = [new HearsayDocuments(cluster, hocuspocus, { timeoutMs: '500' as never })]
  const connection = await new Hocuspocus({ extensions, quiet: true }).openDirectConnection('notes')
  t.teardown(() => (connection as unknown as { document: Doc }).document.destroy())
  t.true((cluster.metrics().fallbacks.hocuspocus ?? 0) > 0)
})

test('a server unloads a closed document while other servers keep writing to it', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = serve(t, tc.clusters) as [Hocuspocus, Hocuspocus]
  const [writer, reader] = await Promise.all([
    a.openDirectConnection('notes'),
    b.openDirectConnection('notes'),
  ])
  const writeUntil = (holds: () => boolean): Promise<void> =>
    until(() => write(writer, 'x').then(holds), { everyMs: 1 })
  await writeUntil(() => textOf(reader).length >= 100)
  await Promise.all([reader.disconnect(), writeUntil(() => b.documents.size === 0)])
  t.is(b.documents.size, 0)
  const again = await b.openDirectConnection('notes')
  t.is(textOf(again), textOf(writer))
})

test('HearsayDocuments throws unless it is passed the Hocuspocus module', async (t) => {
  await using tc = await createTestCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  t.throws(() => new HearsayDocuments(cluster, {} as never), {
    code: 'ERR_HEARSAY_ARGUMENT',
    message: /import \* as hocuspocus/,
  })
})

test('both sides of a partition have all changes after the heal', async (t) => {
  await using tc = await createSteadyCluster(2, DEFAULT_DETECTION)
  const [a, b] = (await Promise.all(
    serve(t, tc.clusters).map((server) => server.openDirectConnection('notes')),
  )) as unknown as [DirectConnection, DirectConnection]
  await write(a, '1')
  await until(() => textOf(b) === '1')
  tc.partition([0], [1])
  await Promise.all([write(a, 'a'), write(b, 'b')])
  const dropped = (): number => tc.clusters[0]?.metrics().dropped.fault ?? 0
  const before = dropped()
  await until(() => dropped() > before)
  t.is(textOf(a).length, 2)
  tc.heal()
  await until(() => textOf(a).length >= 3 && textOf(b).length >= 3)
  t.is(textOf(a), textOf(b))
})

test('a lagged event during a fetch triggers exactly one more fetch, and a slow watcher none', async (t) => {
  const queries: (() => void)[] = []
  const space = {
    name: 'hocuspocus',
    subscribe: () => () => {},
    respond: () => () => {},
    broadcast: () => {},
    async *query() {
      await new Promise<void>((respond) => queries.push(respond))
    },
  }
  const cluster = Object.assign(new EventEmitter(), { self: { name: 'a' }, namespace: () => space })
  const [server] = serve(t, [cluster as unknown as Cluster])
  const opening = server?.openDirectConnection('notes')
  await until(() => queries.length >= 2)
  cluster.emit('lagged', { source: 'broadcasts', dropped: 1 })
  for (const respond of queries.splice(0)) respond()
  await opening
  await until(() => queries.length >= 2)
  for (const respond of queries.splice(0)) respond()
  cluster.emit('lagged', { source: 'watch', dropped: 1 })
  // The fake cluster uses no timers, so a third fetch would start in this turn of the event loop.
  await setImmediate()
  t.is(queries.length, 0)
})

/** Shorter than a store's lock timeout, so that a store that waits for it fails the test. */
const PROMPTLY = { timeoutMs: 20_000 }

function storedText({ state }: Database): string {
  const document = new Doc()
  if (state !== undefined) applyUpdate(document, state)
  return document.getText('t').toString()
}

test('no change is lost if one server closes a document while another reads it from the database', async (t) => {
  await using tc = await createSteadyCluster(2)
  const database = new Database()
  const [a, b] = serve(t, tc.clusters, database, 60_000) as [Hocuspocus, Hocuspocus]
  const first = await a.openDirectConnection('notes')
  await write(first, 'first ')
  // The row is read before the other server stores, and arrives after that server has unloaded the document.
  database.onLoadDocument = async () => {
    await write(first, 'second ')
    await first.disconnect()
    await until(() => a.documents.size === 0, PROMPTLY)
    // No broadcast of the changes is still in flight when the read ends.
    await tc.clusters[0]?.broadcast('barrier').reached()
  }
  const next = await b.openDirectConnection('notes')
  await until(() => textOf(next) === 'first second ', PROMPTLY)
  await write(next, 'third')
  await next.disconnect()
  t.is(storedText(database), 'first second third')
})

withFailedStores('a failed store releases the lock of its document', async (t) => {
  await using tc = await createSteadyCluster(2)
  const database = new Database()
  const [server] = serve(t, tc.clusters, database) as [Hocuspocus]
  const connection = await server.openDirectConnection('notes')
  let hasFailed = false
  database.onStoreDocument = async () => {
    hasFailed = true
    throw new Error('the database is down, as this test expects')
  }
  await write(connection, 'a')
  await until(() => hasFailed, PROMPTLY)
  const space = (tc.clusters[1] as Cluster).namespace('hocuspocus')
  t.true(await space.lock('notes', () => true, { timeoutMs: 20_000 }))
  database.onStoreDocument = Database.prototype.onStoreDocument
  await write(connection, 'b')
  await until(() => storedText(database) === 'ab', PROMPTLY)
  t.is(storedText(database), 'ab')
})

withFailedStores(
  'a closed document whose store failed is stored and unloaded after a change on another server',
  async (t) => {
    await using tc = await createSteadyCluster(2)
    const database = new Database()
    const [a] = serve(t, tc.clusters.slice(0, 1), database) as [Hocuspocus]
    const [b] = serve(t, tc.clusters.slice(1)) as [Hocuspocus]
    const [closed, writer] = [await a.openDirectConnection('notes'), await b.openDirectConnection('notes')]
    const document = closed.document as hocuspocus.Document
    let hasFailed = false
    database.onStoreDocument = async () => {
      hasFailed = true
      throw new Error('the database is down, as this test expects')
    }
    // Imitate a closing WebSocket. `disconnect` would unload the document even after a failed store.
    document.removeDirectConnection()
    await write(writer, 'a')
    await until(() => hasFailed, PROMPTLY)
    await document.saveMutex.waitForUnlock()
    t.is(a.getDocumentsCount(), 1)
    database.onStoreDocument = Database.prototype.onStoreDocument
    await write(writer, 'b')
    await until(() => a.getDocumentsCount() === 0, PROMPTLY)
    t.deepEqual([storedText(database), a.getDocumentsCount()], ['ab', 0])
  },
)

test('servers store a document one at a time, even if its name is too long for a lock', async (t) => {
  await using tc = await createSteadyCluster(2)
  const database = new Database()
  let [running, most] = [0, 0]
  database.onStoreDocument = async () => {
    most = Math.max(most, ++running)
    // The first store lasts until the second one either overlaps it or waits for the lock.
    await until(
      () => database.times > 0 || most > 1 || tc.clusters.some((one) => one.metrics().locks?.waiting),
    )
    running--
    database.times++
  }
  const servers = serve(t, tc.clusters, database)
  const [writer] = await Promise.all(servers.map((server) => server.openDirectConnection('n'.repeat(300))))
  await write(writer as DirectConnection, 'a')
  await until(() => database.times >= 2, PROMPTLY)
  t.is(most, 1)
})

test('a server that stores a remote change gets the context of its author', async (t) => {
  await using tc = await createSteadyCluster(3)
  const database = new Database()
  const contexts: unknown[] = []
  database.onStoreDocument = async (payload) => void contexts.push(contextIn(payload))
  const [a, b, c] = serve(t, tc.clusters, database) as [Hocuspocus, Hocuspocus, Hocuspocus]
  const writer = await a.openDirectConnection('notes', { user: { id: 'writer' } })
  await b.openDirectConnection('notes', { user: { id: 'reader' } })
  await writeWithContext(writer, 'a')
  await until(() => contexts.length >= 2, PROMPTLY)
  // This server gets the change as the reply to its fetch.
  await c.openDirectConnection('notes', { user: { id: 'late reader' } })
  await until(() => contexts.length >= 3, PROMPTLY)
  t.deepEqual(contexts, Array(3).fill({ user: { id: 'writer' } }))
})

test('a change whose predecessor never arrives is not resent with every later change', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = (await Promise.all(
    serve(t, tc.clusters).map((server) => server.openDirectConnection('notes')),
  )) as unknown as [DirectConnection, DirectConnection]
  const [lost, updates] = [new Doc(), [] as Uint8Array[]]
  lost.on('update', (update) => updates.push(update))
  for (const text of ['x', 'y'.repeat(200_000)]) lost.getText('t').insert(lost.getText('t').length, text)
  await a.transact((document) => applyUpdate(document, updates[1] as Uint8Array))
  const received = (): number =>
    tc.clusters.reduce((sum, one) => sum + one.metrics().traffic.frameBytesReceived, 0)
  const before = received()
  for (let length = 1; length <= 40; length++) {
    await write(b, 'z')
    await until(() => textOf(a).length === length, PROMPTLY)
    // Gives a fetch that this change triggered a round trip in which to start.
    await tc.clusters[0]?.broadcast('barrier').reached()
  }
  t.true(received() - before < 200_000, `${received() - before} bytes`)

  // The predecessor arrives at the other server, and both servers apply the pending change.
  await b.transact((document) => applyUpdate(document, updates[0] as Uint8Array))
  await until(() => textOf(b).length === 200_041, PROMPTLY)
  t.deepEqual([textOf(a).length, textOf(b).length], [200_041, 200_041])
})

test('a document that failed to load is not served to other servers', async (t) => {
  await using tc = await createTestCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const database = Object.assign(new Database(), {
    async afterLoadDocument({ document }: { document: Doc }) {
      t.teardown(() => document.destroy())
      throw new Error('the load fails, as this test expects')
    },
  })
  await t.throwsAsync((serve(t, [cluster], database)[0] as Hocuspocus).openDirectConnection('notes'))
  const request = cluster.namespace('hocuspocus').request(cluster.self.name, 'state notes', Buffer.of())
  await t.throwsAsync(request, { code: 'ERR_HEARSAY_NO_ANSWER' })
})

test('another server stores the changes of a server that crashes before its store', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const database = new Database()
  const [a] = serve(t, tc.clusters.slice(0, 1), new Database(), 60_000) as [Hocuspocus]
  const [b] = serve(t, tc.clusters.slice(1, 2), database, 60_000) as [Hocuspocus]
  const [writer, reader] = [await a.openDirectConnection('notes'), await b.openDirectConnection('notes')]
  await write(writer, 'a')
  await until(() => textOf(reader) === 'a', PROMPTLY)
  await tc.clusters[0]?.stop()
  flushStores(b)
  await until(() => database.times > 0)
  t.is(storedText(database), 'a')
})

test('a remote update keeps its origin when Hocuspocus drops it, as version 3 does', async (t) => {
  await using tc = await createSteadyCluster(2)
  class MessageReceiver extends hocuspocus.MessageReceiver {
    override defaultTransactionOrigin = undefined as never
  }
  const { IncomingMessage, OutgoingMessage } = hocuspocus
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const database = new Database()
  const contexts: unknown[] = []
  database.onStoreDocument = async (payload) => void contexts.push(contextIn(payload))
  const extension = new HearsayDocuments(b, { IncomingMessage, MessageReceiver, OutgoingMessage })
  const reader = await new Hocuspocus({
    extensions: [extension, database],
    debounce: 0,
  }).openDirectConnection('notes')
  t.teardown(() => reader.document?.destroy())
  const writer = await (serve(t, [a])[0] as Hocuspocus).openDirectConnection('notes', { user: 'writer' })
  await b.broadcast('barrier').reached()
  await writeWithContext(writer, 'a')
  await until(() => contexts.length > 0, PROMPTLY)
  t.deepEqual(contexts, [{ user: 'writer' }])
})

/** The ways in which an application's hook can load a stored update. */
const LOADERS: Record<string, (document: Doc, state: Uint8Array) => unknown> = {
  applies: (document, state) => applyUpdate(document, state),
  'returns a document with'(_, state) {
    const loaded = new Doc()
    applyUpdate(loaded, state)
    return loaded
  },
  ...(IS_VERSION_3 ? {} : { returns: (_: Doc, state: Uint8Array) => state }),
}

function stateWith(text: string): Uint8Array {
  const document = new Doc()
  document.getText('t').insert(0, text)
  return encodeStateAsUpdate(document)
}

/** Starts a cluster of two members, and opens a document on the first. The second runs no server. */
async function openBesidePeer(t: ExecutionContext, database: Database) {
  const tc = await createSteadyCluster(2, { logger: {} })
  t.teardown(() => tc[Symbol.asyncDispose]())
  const [cluster, peer] = tc.clusters as [Cluster, Cluster]
  const [server] = serve(t, [cluster], database, 60_000) as [Hocuspocus]
  const connection = await server.openDirectConnection('notes')
  return { connection, suspectPeer: () => cluster.emit('memberSuspected', peer.self) }
}

test('neither side of a partition saves over the changes of the other', async (t) => {
  await using tc = await createSteadyCluster(3, { ...DEFAULT_DETECTION, logger: {} })
  const [majority, , minority] = tc.clusters as [Cluster, Cluster, Cluster]
  const database = new Database()
  const servers = serve(t, [majority, minority], database, 60_000)
  // The lock is not the subject. Without a quorum, it would fail only after 30 s.
  majority.namespace('hocuspocus').lock = (async () => ({ release() {} })) as never
  minority.namespace('hocuspocus').lock = () => Promise.reject(new Error('no quorum'))
  const open = (): Promise<DirectConnection[]> =>
    Promise.all(servers.map((server) => server.openDirectConnection('notes')))
  const writeAndClose = async (connection: DirectConnection | undefined, text: string): Promise<void> => {
    await write(connection as DirectConnection, text)
    await connection?.disconnect()
  }
  const [a, b] = await open()
  tc.partition([0, 1], [2])
  await until(() => majority.member('m2')?.liveness === 'dead' && minority.size === 1)
  await writeAndClose(a, 'a')
  await writeAndClose(b, 'b')
  t.is(sorted(storedText(database)), 'ab')

  await until(() => servers.every(({ documents }) => documents.size === 0))
  const [c, d] = await open()
  await writeAndClose(d, 'd')
  await writeAndClose(c, 'c')
  t.is(sorted(storedText(database)), 'abcd')
})

for (const [name, load] of Object.entries(LOADERS)) {
  test(`a save merges the stored copy if the load hook ${name} an update, but repeats no template`, async (t) => {
    const database = new Database()
    database.onLoadDocument = async ({ document }) =>
      load(document, database.state ?? stateWith('T')) as never
    const { connection, suspectPeer } = await openBesidePeer(t, database)
    suspectPeer()
    await write(connection, 'a')
    await connection.disconnect()
    t.is(storedText(database), 'Ta')

    const second = await openBesidePeer(t, database)
    second.suspectPeer()
    database.state = mergeUpdates([database.state as Uint8Array, stateWith('b')])
    await write(second.connection, 'c')
    await second.connection.disconnect()
    t.is(sorted(storedText(database)), 'Tabc')
  })
}

function addTitle(document: Doc): Doc {
  if (document.getText('title').length === 0) document.getText('title').insert(0, 'Untitled')
  return document
}

function replaceTitle(document: Doc): Doc {
  document.getText('title').delete(0, document.getText('title').length)
  return addTitle(document)
}

function loaded(state: Uint8Array, document = new Doc()): Doc {
  applyUpdate(document, state)
  return document
}

/** The ways in which an application's hook can load a stored update, and edit it. */
const EDITING_LOADERS: Record<string, (document: Doc, state: Uint8Array) => unknown> = {
  'adds a title': (document, state) => void addTitle(loaded(state, document)),
  'replaces the title': (document, state) => replaceTitle(loaded(state, document)),
  'adds a title in the transaction that loads': (document, state) =>
    void document.transact(() => addTitle(loaded(state, document))),
  'merges a title'(document, state) {
    if (loaded(state, document).getText('title').length === 0)
      applyUpdate(document, encodeStateAsUpdate(addTitle(new Doc())))
  },
  'adds a title to its own document': (_, state) => addTitle(loaded(state)),
  'replaces the title in its own document': (_, state) => replaceTitle(loaded(state)),
  'applies an edited copy': (document, state) =>
    applyUpdate(document, encodeStateAsUpdate(replaceTitle(loaded(state)))),
}

for (const [name, load] of Object.entries(EDITING_LOADERS)) {
  test(`a save repeats no edit of a load hook that ${name}, and keeps the changes of another server`, async (t) => {
    const database = new Database()
    database.state = stateWith('Tx')
    database.onLoadDocument = async ({ document }) => load(document, database.state as Uint8Array) as never
    const { connection, suspectPeer } = await openBesidePeer(t, database)
    const stored = (): Doc => loaded(database.state as Uint8Array)
    const saved = (): string[] => [sorted(storedText(database)), stored().getText('title').toString()]
    suspectPeer()
    await write(connection, 'a')
    flushStores(connection.instance)
    await until(() => database.times > 0)
    t.deepEqual(saved(), ['Tax', 'Untitled'])

    const other = stored()
    other.getText('t').delete(1, 1)
    other.getText('t').insert(0, 'b')
    database.state = encodeStateAsUpdate(other)
    await write(connection, 'c')
    await connection.disconnect()
    t.deepEqual(saved(), ['Tabc', 'Untitled'])
  })
}

test('a save keeps a stored deletion, although the load hook merges a default', async (t) => {
  const database = new Database()
  database.state = stateWith('Tx')
  database.onLoadDocument = async ({ document }) =>
    void EDITING_LOADERS['merges a title']?.(document, database.state as Uint8Array)
  const { connection, suspectPeer } = await openBesidePeer(t, database)
  suspectPeer()
  const other = loaded(database.state)
  other.getText('t').delete(1, 1)
  database.state = encodeStateAsUpdate(other)
  await write(connection, 'a')
  await connection.disconnect()
  t.deepEqual([storedText(database), loaded(database.state).getText('title').toString()], ['Ta', 'Untitled'])
})

test('a save reads the database only after a failure, and continues if that read fails', async (t) => {
  for (const hasFailure of [false, true]) {
    const database = new Database()
    const { connection, suspectPeer } = await openBesidePeer(t, database)
    let reads = 0
    database.onLoadDocument = async () => {
      reads++
      throw new Error('the read fails')
    }
    if (hasFailure) suspectPeer()
    await write(connection, 'a')
    await connection.disconnect()
    t.deepEqual([storedText(database), reads > 0], ['a', hasFailure])
  }
})

/** Earlier versions remove a cursor with the connection that first sent it, with any extension. */
const [major = 0, minor = 0] =
  installedVersion(import.meta.url, '@hocuspocus/server')
    ?.split('.')
    .map(Number) ?? []
const withMovingCursors = major > 4 || (major === 4 && minor >= 11) ? test : test.skip

withMovingCursors('a cursor survives the old connection of an editor that has changed servers', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [first, second] = (await Promise.all(
    tc.clusters.map(async (cluster) => {
      const extensions = [new HearsayDocuments(cluster, hocuspocus, { timeoutMs: 60_000 })]
      const options = { port: 0, address: '127.0.0.1', quiet: true, stopOnSignals: false, extensions }
      const server = new hocuspocus.Server(options)
      await server.listen()
      t.teardown(() => server.destroy())
      return server
    }),
  )) as [hocuspocus.Server, hocuspocus.Server]
  const open = async ({ address }: hocuspocus.Server): Promise<Editor> => {
    const editor = await Editor.open(address.port, 'notes')
    t.teardown(() => editor.socket.close())
    return editor
  }
  const [ANN, BOB] = [1, 2]
  const documents = () => [first, second].map((server) => server.hocuspocus.documents.get('notes'))
  const clocksOf = (id: number): string =>
    String(documents().map((document) => document?.awareness.getStates().get(id)?.clock ?? 'none'))

  const [oldAnn, bob] = [await open(first), await open(first), await open(first)]
  oldAnn.sendCursor(ANN, 1)
  bob.sendCursor(BOB, 1)
  const newAnn = await open(second)
  await until(() => clocksOf(ANN) === '1,1' && clocksOf(BOB) === '1,1')
  newAnn.sendCursor(ANN, 2)
  await until(() => clocksOf(ANN) === '2,2')
  oldAnn.socket.close()
  await until(() => documents()[0]?.getConnectionsCount() === 2)
  t.is(clocksOf(ANN), '2,2')

  // Bob has not moved, so his cursor leaves with his connection.
  bob.socket.close()
  await until(() => clocksOf(BOB) === 'none,none')
  t.is(clocksOf(ANN), '2,2')
})
