import type { Document, Extension, onLoadDocumentPayload } from '@hocuspocus/server'

/** Applies an encoded Yjs update with the server's own copy of Yjs. */
export type ApplyUpdate = (document: Document, update: Uint8Array) => unknown

/** What is needed to read a document from the database again. */
export interface StoredCopySource {
  /** The payload with which Hocuspocus loaded the open document. */
  load: onLoadDocumentPayload
  /** The extensions that load and store documents, in the order of their hooks. */
  storages: readonly Extension[]
  applyUpdate: ApplyUpdate
}

/** An update that a load hook has applied or returned. */
interface LoadedUpdate {
  bytes: Uint8Array
  /** The clock that each Yjs client reaches in this update, by client ID. */
  clocks: [client: number, clock: number][]
}

/** The result of one run of the load hooks. */
interface Read {
  updates: LoadedUpdate[]
  /** The client IDs of the documents that the hooks got or returned. Only the hooks edit under these. */
  hookClients: Set<number>
}

/** The number of changes by a Yjs client that a document has. */
function clockOf(document: Document, client: number): number {
  const last = document.store.clients.get(client)?.at(-1)
  return last === undefined ? 0 : last.id.clock + last.length
}

async function withTemporaryDocument<T>(
  { document, documentName }: onLoadDocumentPayload,
  use: (temporary: Document) => Promise<T>,
): Promise<T> {
  const { gc, gcFilter } = document
  const temporary = new (document.constructor as typeof Document)(documentName, { gc, gcFilter })
  try {
    return await use(temporary)
  } finally {
    temporary.destroy()
  }
}

/** Runs the load hooks as Hocuspocus does. Transactions that only edit the document are left out. */
function runLoadHooks({ load, storages, applyUpdate }: StoredCopySource): Promise<Read> {
  return withTemporaryDocument(load, async (document) => {
    const read: Read = { updates: [], hookClients: new Set([document.clientID]) }
    document.on('update', (bytes, _origin, _document, { local, beforeState, afterState }) => {
      if (local) return
      const clocks = [...afterState].filter(([client, clock]) => clock !== beforeState.get(client))
      read.updates.push({ bytes, clocks })
    })
    for (const storage of storages) {
      const loaded = await storage.onLoadDocument?.({ ...load, document })
      if (loaded instanceof Uint8Array) await applyUpdate(document, loaded)
      else if (loaded !== document && loaded?.store?.clients instanceof Map) {
        read.hookClients.add(loaded.clientID)
        document.merge(loaded)
      }
    }
    return read
  })
}

const clientsOf = ({ updates, hookClients }: Read): number[] =>
  updates.flatMap(({ clocks }) => clocks.map(([client]) => client)).filter((one) => !hookClients.has(one))

/**
 * Reads the updates that the database holds.
 *
 * A hook can also build content, such as a template or a default title, and merging that would repeat its text.
 * Each `Y.Doc` draws a new client ID, so built content has one that neither the open document nor a second read has.
 */
async function readStoredUpdates(source: StoredCopySource): Promise<Uint8Array[]> {
  const { document } = source.load
  const read = await runLoadHooks(source)
  const isKnown = (client: number): boolean => document.store.clients.has(client)
  const readAgain = new Set(clientsOf(read).every(isKnown) ? [] : clientsOf(await runLoadHooks(source)))
  const isStored = (client: number): boolean =>
    !read.hookClients.has(client) && (isKnown(client) || readAgain.has(client))
  // An update with both stored and built content cannot be split, because Yjs records no author of a deletion.
  // It is merged only if the save would otherwise overwrite stored content.
  const isWanted = ({ clocks }: LoadedUpdate): boolean =>
    clocks.every(([client]) => isStored(client)) ||
    clocks.some(([client, clock]) => isStored(client) && clock > clockOf(document, client))
  return read.updates.filter(isWanted).map(({ bytes }) => bytes)
}

/** Returns whether the document has changed. */
function merge(document: Document, stored: Document, origin: unknown): boolean {
  let hasChanged = false
  const onUpdate = (): void => {
    hasChanged = true
  }
  document.on('update', onUpdate)
  document.transact(() => document.merge(stored), origin)
  document.off('update', onUpdate)
  return hasChanged
}

/**
 * Reads the database's copy of an open document, and merges it under the transaction origin `origin`. Resolves with
 * whether the document has changed, and rejects if a load hook fails.
 */
export async function mergeStoredCopy(source: StoredCopySource, origin: unknown): Promise<boolean> {
  const updates = await readStoredUpdates(source)
  return await withTemporaryDocument(source.load, async (stored) => {
    for (const update of updates) await source.applyUpdate(stored, update)
    return merge(source.load.document, stored, origin)
  })
}
