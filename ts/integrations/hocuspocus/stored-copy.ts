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

/** Whether two documents have changes by the same Yjs client. Each `Y.Doc` draws a new client ID. */
const sharesHistory = (a: Document, b: Document): boolean =>
  [...a.store.clients.keys()].some((client) => b.store.clients.has(client))

/** Runs the load hooks on `copy`, as Hocuspocus does. */
async function loadInto(copy: Document, { load, storages, applyUpdate }: StoredCopySource): Promise<void> {
  for (const storage of storages) {
    const loaded = await storage.onLoadDocument?.({ ...load, document: copy })
    if (loaded instanceof Uint8Array) await applyUpdate(copy, loaded)
    else if (loaded?.store?.clients instanceof Map) copy.merge(loaded)
  }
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
 *
 * A hook can also build a document, from a template or from HTML. Merging that would repeat its text. Such a
 * document has new client IDs each time, so it shares no history with the open one or with a second read.
 */
export async function mergeStoredCopy(source: StoredCopySource, origin: unknown): Promise<boolean> {
  const { document, documentName } = source.load
  const copies: Document[] = []
  const read = async (): Promise<Document> => {
    const { gc, gcFilter } = document
    const copy = new (document.constructor as typeof Document)(documentName, { gc, gcFilter })
    copies.push(copy)
    await loadInto(copy, source)
    return copy
  }
  try {
    let stored = await read()
    if (stored.store.clients.size === 0) return false
    if (!sharesHistory(stored, document)) {
      const first = stored
      stored = await read()
      if (!sharesHistory(stored, first)) return false
    }
    return merge(document, stored, origin)
  } finally {
    for (const copy of copies) copy.destroy()
  }
}
