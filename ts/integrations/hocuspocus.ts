/**
 * A Hocuspocus extension that syncs Yjs documents between servers.
 *
 * @packageDocumentation
 */

import type {
  afterLoadDocumentPayload,
  afterStoreDocumentPayload,
  afterUnloadDocumentPayload,
  beforeBroadcastStatelessPayload,
  Document,
  Extension,
  IncomingMessage,
  MessageReceiver,
  OutgoingMessage,
  onLoadDocumentPayload,
  onStoreDocumentPayload,
} from '@hocuspocus/server'
import type { AnyCluster, ClusterSource } from '../any-cluster.ts'
import { Backoff } from '../common/backoff.ts'
import { knownOptions, show } from '../common/check.ts'
import { attempt, HearsayError } from '../common/errors.ts'
import { nameOf } from '../common/hashed-names.ts'
import { isLive } from '../common/member.ts'
import { classifyFailure, isUnanswered } from '../common/peer-failure.ts'
import { BULK_TRIPS } from '../common/round-trips.ts'
import { either, isBuffer, isRecord } from '../common/shapes.ts'
import { checkVersion } from '../common/supported.ts'
import { after, performance, type Timer } from '../common/timers.ts'
import type { Held } from '../coordination/lock.ts'
import type { FirstUse } from '../first-use.ts'
import { fallbacksOf, roundTripsOf } from '../internals.ts'
import type { Lagged } from '../members/events.ts'
import { peerFeedOf } from '../members/peer-feed.ts'
import type { Inbound } from '../messages/inbound.ts'
import type { Namespace } from '../namespace.ts'
import { type Channel, channelOn } from './common/channel.ts'
import { optionalTimeoutMs } from './common/host-number.ts'
import { broadcastParts, isPart, isTooLarge, Reassembler, sendParts } from './common/parts.ts'
import { type OnStop, stopsOf } from './common/stop.ts'
import { topicOf } from './common/topic.ts'
import { values } from './common/values.ts'
import { type LocalCopies, localCopiesOf, type Receive } from './hocuspocus/copies.ts'
import { mergeStoredCopy } from './hocuspocus/stored-copy.ts'
import { encodeContext, inspectMessage, STATE_VECTOR, UPDATE, withContext } from './hocuspocus/wire.ts'

checkVersion('@hocuspocus/server')

/** Prefix of the topic on which a server requests the changes that its copy of a document lacks. */
const STATE_TOPIC_PREFIX = 'state '
/** The Yjs transaction origin of changes from other servers. Hocuspocus 4 expects an object of this shape. */
const REMOTE_ORIGIN = { source: 'local' } as const
/** Transaction origins for remote changes that must not trigger a database write, in Hocuspocus 4 and 3. */
const SKIP_STORE_ORIGIN = { source: 'local', skipStoreHooks: true } as const
const SKIP_STORE_ORIGIN_V3 = '__hocuspocus__redis__origin__'
/** The origin of remote cursors. Only with this source does Hocuspocus 4 detach a cursor from its old connection. */
const CURSOR_ORIGIN = { source: 'redis' } as const
const isRemote = (origin: unknown): boolean =>
  [REMOTE_ORIGIN, SKIP_STORE_ORIGIN, SKIP_STORE_ORIGIN_V3, CURSOR_ORIGIN].includes(origin as never)
/**
 * When saving a document: the maximum time to wait for its lock, and also the maximum time to hold the lock.
 */
const STORE_TIMEOUT_MS = 30_000
/** The default of the option `timeoutMs` on a LAN. */
const SYNC_TIMEOUT_MS = 1_000
const LOCK_NAME_BYTES_MAX = 256
const WEBSOCKET_GOING_AWAY = 1001
/**
 * Maximum bytes of messages queued while a document loads from the database. Beyond it, the queue is applied
 * immediately.
 */
const QUEUED_BYTES_MAX = 64 * 1_048_576
/**
 * Initial and maximum delay between fetches from other servers, while a document is missing earlier changes.
 */
const GAP_BACKOFF_MS = 500
const GAP_BACKOFF_MAX_MS = 30_000

/** The events that show that this server and another may be missing each other's changes. */
const UNREACHABLE_EVENTS = ['memberSuspected', 'declaredDead'] as const

const isPayload = either(isBuffer, isPart)

/** The exports of `@hocuspocus/server` that {@link HearsayDocuments} uses. */
export interface HocuspocusModule {
  /** Reads messages. */
  IncomingMessage: typeof IncomingMessage
  /** Applies messages to documents. */
  MessageReceiver: typeof MessageReceiver
  /** Writes messages. */
  OutgoingMessage: typeof OutgoingMessage
}

/** Options of {@link HearsayDocuments}. */
export interface DocumentsOptions {
  /** Servers with the same name share their documents. Default `hocuspocus`. */
  name?: string | undefined
  /**
   * How long opening a document waits for unsaved changes from other servers, in milliseconds. Default: 1,000
   * on a LAN, and more between regions.
   */
  timeoutMs?: number | undefined
}

/** A document that is open on this server. */
interface OpenDocument {
  name: string
  topic: string
  /** The topic on which a server asks the other servers for the changes that its copy lacks. */
  stateTopic: string
  document: Document
  /** The payload of the load, with which the database is read again. */
  load: onLoadDocumentPayload
  /** Whether the database may have changes that never reached this server, because another was unreachable. */
  mayBeOutdated: boolean
  receive: Receive
  /**
   * Messages from other servers, held until the document has loaded from the database. Undefined afterwards.
   */
  queued: { messages: [bytes: Buffer, from: string][]; bytes: number } | undefined
  /**
   * The encoded Hocuspocus `context` (such as the user) of the latest change that had one, from any server.
   */
  context: Uint8Array | undefined
  /** The earlier changes that Yjs was last seen waiting for, and the earliest time to fetch them again. */
  gap: { missing: string; backoff: Backoff; nextAt: number; timer?: Timer | undefined }
  isFetching: boolean
  /**
   * Whether another fetch was requested while one was running. The replies to the running fetch may lack the
   * newly lost changes, so a second fetch must follow.
   */
  needsRefetch: boolean
  /** Functions that remove the document's subscriptions and listeners. */
  cleanups: (() => void)[]
}

/**
 * Runs a synchronous call while hiding the changes that Yjs cannot apply yet because their predecessors are
 * missing. Yjs would otherwise add those changes to every sync reply, however large they are.
 */
function withPendingChangesHidden<T>({ store }: Document, call: () => T): T {
  const { pendingStructs, pendingDs } = store
  Object.assign(store, { pendingStructs: null, pendingDs: null })
  try {
    return call()
  } finally {
    Object.assign(store, { pendingStructs, pendingDs })
  }
}

/**
 * A Hocuspocus extension that syncs documents between servers. Use it together with an extension that stores
 * them.
 *
 * Documents and changes have no size limit, but stateless messages over 32 MiB reach only local clients. The
 * cursors of a crashed server remain until Yjs times them out.
 *
 * A change's `context` is not sent if it is cyclic, exceeds 4 KiB, or belongs to a direct connection in
 * Hocuspocus 3. The store hooks of other servers then get the previous author's context, or `{}`.
 *
 * @example
 * ```ts
 * import * as hocuspocus from '@hocuspocus/server'
 * import { HearsayDocuments } from 'hearsay/hocuspocus'
 *
 * const server = new hocuspocus.Server({ port: 8080, extensions: [new HearsayDocuments(cluster, hocuspocus)] })
 * ```
 */
export class HearsayDocuments implements Extension {
  /** Runs before the extensions that store documents. */
  priority = 1_000
  readonly #channel: FirstUse<Channel>
  /**
   * This field and the next three are set once the member has started. Other hooks can rely on them, because
   * Hocuspocus calls `onLoadDocument` first, and that hook waits for the start.
   */
  #cluster!: AnyCluster
  #space!: Namespace
  #inbound!: Inbound
  #copies!: LocalCopies
  readonly #detach: () => void
  readonly #onStop: OnStop
  #cancelDisconnect: (() => void) | undefined
  readonly #module: HocuspocusModule
  readonly #isVersion3: boolean
  readonly #timeoutMs: number | undefined
  readonly #openDocuments = new Map<string, OpenDocument>()
  readonly #locks = new Map<string, { held: Held; timer: Timer }>()
  /** Documents that had no local connections when they were last stored. */
  readonly #withoutConnections = new WeakSet<Document>()
  /** Documents whose latest write to the database is in progress or has failed. */
  readonly #storing = new WeakSet<Document>()
  /** Fetches all open documents again, because a partition or a queue overflow may have lost changes. */
  readonly #syncAllDocuments = (): void => {
    this.#markAllOutdated()
    for (const open of this.#openDocuments.values()) void this.#syncDocument(open)
  }
  readonly #markAllOutdated = (): void => {
    for (const open of this.#openDocuments.values()) open.mayBeOutdated = true
  }

  /**
   * Creates the extension. After the member stops, it disconnects all editors, and the server still saves their
   * documents.
   *
   * Pass `@hocuspocus/server` as your application imported it, because `import` and `require` load
   * incompatible copies of Yjs.
   */
  constructor(cluster: ClusterSource, module: HocuspocusModule, options: DocumentsOptions = {}) {
    const { name = 'hocuspocus', timeoutMs } = knownOptions(options, ['name', 'timeoutMs'])
    this.#channel = channelOn(cluster, name)
    this.#onStop = stopsOf(cluster)
    if (typeof module?.MessageReceiver !== 'function') {
      const text = `the second argument must be the module: import * as hocuspocus from '@hocuspocus/server', got ${show(module)}`
      throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
    }
    this.#module = module
    this.#isVersion3 = !('isTransactionOrigin' in module)
    this.#timeoutMs = optionalTimeoutMs(timeoutMs, 'timeoutMs')
    this.#detach = this.#channel.listen((channel) => this.#attach(channel, name), false)
  }

  #attach({ cluster, space, inbound }: Channel, name: string): () => void {
    this.#cluster = cluster
    this.#space = space
    this.#inbound = inbound
    this.#copies = localCopiesOf(cluster, name)
    // Resubscribe the documents that were opened before `lazyCluster` replaced its member.
    for (const open of this.#openDocuments.values()) this.#subscribeToDocument(open)
    this.#syncAllDocuments()
    // Documents do not depend on the state's watchers.
    const onLagged = ({ source }: Lagged): void => {
      if (source !== 'watch') this.#syncAllDocuments()
    }
    const stopFollowing = peerFeedOf(cluster).follow({
      up: (_, isBack) => isBack && this.#syncAllDocuments(),
      down: (_, mayReturn) => mayReturn && this.#markAllOutdated(),
    })
    cluster.on('lagged', onLagged)
    for (const event of UNREACHABLE_EVENTS) cluster.on(event, this.#markAllOutdated)
    return () => {
      stopFollowing()
      cluster.off('lagged', onLagged)
      for (const event of UNREACHABLE_EVENTS) cluster.off(event, this.#markAllOutdated)
    }
  }

  /**
   * Hocuspocus hook: fetches the document from other servers before the database is read.
   *
   * No change is missed: a server that has closed the document has already saved it to the database, and
   * later changes arrive as broadcasts.
   */
  async onLoadDocument(load: onLoadDocumentPayload): Promise<void> {
    const { documentName: name, document, instance } = load
    if (this.#channel.running === undefined) await this.#channel.use(() => {})
    this.#closeDocument(this.#openDocuments.get(name))
    const open: OpenDocument = {
      name,
      topic: topicOf(this.#space, name),
      stateTopic: topicOf(this.#space, STATE_TOPIC_PREFIX + name),
      document,
      load,
      mayBeOutdated: attempt(() => this.#cluster.members({ liveness: ['suspect', 'dead'] }).length) !== 0,
      receive: (bytes, from) => this.#receive(open, bytes, from),
      queued: { messages: [], bytes: 0 },
      context: undefined,
      gap: { missing: '', backoff: new Backoff(GAP_BACKOFF_MS, GAP_BACKOFF_MAX_MS), nextAt: 0 },
      isFetching: false,
      needsRefetch: false,
      cleanups: [],
    }
    this.#openDocuments.set(name, open)
    // Hocuspocus has no hook for a failed load.
    instance.loadingDocuments.get(name)?.catch(() => this.#closeDocument(open))
    // This throws if the member has stopped. The document can still be edited directly, and saved.
    attempt(() => this.#subscribeToDocument(open))
    await this.#syncDocument(open)
  }

  #subscribeToDocument(open: OpenDocument): void {
    const parts = new Reassembler(this.#cluster)
    const own = this.#cluster.self.name
    open.cleanups.push(
      this.#inbound.subscribe(open.topic, isPayload, (payload, { from }) => {
        const bytes = isBuffer(payload) ? payload : parts.add(payload)
        if (bytes !== undefined && from !== own) void this.#receive(open, bytes, from)
      }),
      this.#copies.add(open.stateTopic, open.receive),
    )
  }

  /** Hocuspocus hook: applies the changes received during the load, and starts publishing local changes. */
  async afterLoadDocument(payload: afterLoadDocumentPayload): Promise<void> {
    const { documentName: name, document, instance } = payload
    const open = this.#openDocuments.get(name)
    if (open?.document !== document) return
    let hasReceived = false
    const onUpdate = (update: Uint8Array, origin: unknown): void => {
      hasReceived ||= origin === REMOTE_ORIGIN
      if (isRemote(origin)) return
      const context = encodeContext(origin)
      open.context = context ?? open.context
      const message = this.#newMessage(name).createSyncMessage().writeUpdate(update).toUint8Array()
      // If the broadcast fails, start a fetch. Other servers respond by requesting the changes they lack, and
      // replies have no size limit.
      if (!this.#publish(name, withContext(message, context))) void this.#syncDocument(open)
    }
    const onAwareness = ({ added, updated, removed }: Record<string, number[]>, origin: unknown): void => {
      // In Hocuspocus 3, awareness updates from other servers have no origin.
      if (isRemote(origin) || origin === undefined) return
      const clients = [added, updated, removed].flatMap((some) => some ?? [])
      const message = this.#newMessage(name).createAwarenessUpdateMessage(document.awareness, clients)
      this.#publish(name, message.toUint8Array())
    }
    document.on('update', onUpdate)
    document.awareness.on('update', onAwareness)
    open.cleanups.push(() => {
      document.off('update', onUpdate)
      document.awareness.off('update', onAwareness)
    })
    await this.#applyQueuedMessages(open)
    if (!this.#isVersion3 || !hasReceived) return
    // Save the document explicitly. Early releases of Hocuspocus 3 start listening for changes only after
    // this hook, so they would never save the changes that arrived during the load.
    const store = { ...payload, context: {}, clientsCount: 0, transactionOrigin: REMOTE_ORIGIN }
    void instance.storeDocumentHooks(document, store as never)
  }

  /**
   * Applies the messages that arrived while the document was loading. They had to wait, because Hocuspocus
   * saves only changes that are applied after the load.
   */
  async #applyQueuedMessages(open: OpenDocument): Promise<void> {
    const messages = open.queued?.messages ?? []
    open.queued = undefined
    await Promise.all(messages.map(([bytes, from]) => this.#applyMessage(open, bytes, from)))
  }

  #closeDocument(open: OpenDocument | undefined): void {
    if (open === undefined) return
    for (const cleanup of open.cleanups.splice(0)) cleanup()
    open.gap.timer?.cancel()
    if (this.#openDocuments.get(open.name) === open) this.#openDocuments.delete(open.name)
  }

  /** Syncs a document with all other servers, in both directions. */
  async #syncDocument(open: OpenDocument): Promise<void> {
    const { name, document } = open
    if (this.#openDocuments.get(name) !== open) return
    open.needsRefetch = open.isFetching
    if (open.isFetching) return
    open.isFetching = true
    const timeoutMs =
      this.#timeoutMs ?? roundTripsOf(this.#cluster).timeoutMs(SYNC_TIMEOUT_MS, { trips: BULK_TRIPS })
    const messages = [
      this.#newMessage(name).createSyncMessage().writeFirstSyncStepFor(document),
      this.#newMessage(name).writeQueryAwareness(),
    ]
    try {
      await Promise.all(
        messages.map(async (message) => {
          const bytes = Buffer.from(message.toUint8Array())
          await this.#copies.deliver(open.stateTopic, bytes, open.receive)
          // A server responds to the query only after it has sent the missing changes.
          for await (const { from, error } of this.#space.query(open.stateTopic, bytes, { timeoutMs })) {
            if (!isUnanswered(classifyFailure(error))) continue
            open.mayBeOutdated = true
            if (isLive(this.#cluster.member(from))) fallbacksOf(this.#cluster).record('hocuspocus', from)
          }
        }),
      )
    } catch {
      // The cluster has stopped.
    }
    open.isFetching = false
    if (open.needsRefetch) void this.#syncDocument(open)
  }

  /**
   * Schedules a fetch from other servers whenever a document's gap changes. A gap exists when a received
   * change depends on earlier changes that this server lacks.
   *
   * Fetches back off, because a client can send changes whose predecessors never arrive. A gap that closes
   * also triggers a fetch, because the changes that it held back have not been broadcast.
   */
  #scheduleSyncForGap(open: OpenDocument): void {
    const { gap } = open
    const { pendingStructs, pendingDs } = open.document.store
    const missing = `${[...(pendingStructs?.missing ?? [])].sort().join(' ')}${pendingDs?.length ?? ''}`
    if (missing === gap.missing) return
    gap.missing = missing
    if (missing === '') {
      gap.backoff.reset()
      gap.nextAt = 0
    }
    gap.timer?.cancel()
    gap.timer = after(Math.max(0, gap.nextAt - performance.now()), () => {
      if (gap.missing !== '') gap.nextAt = performance.now() + gap.backoff.next()
      void this.#syncDocument(open)
    }).unref()
  }

  /**
   * Applies a message from another server, or queues it while the document is loading. Resolves when the
   * message is queued, or when any replies have reached its sender. Never rejects.
   */
  async #receive(open: OpenDocument, bytes: Buffer, from: string): Promise<void> {
    const { queued } = open
    if (queued === undefined) {
      const { sent } = await this.#applyMessage(open, bytes, from)
      return sent
    }
    queued.messages.push([bytes, from])
    queued.bytes += bytes.length
    if (queued.bytes > QUEUED_BYTES_MAX) await this.#applyQueuedMessages(open)
  }

  /**
   * Applies a message from another server to the document. The returned `sent` resolves when any replies have
   * reached that server. Never rejects.
   */
  async #applyMessage(open: OpenDocument, bytes: Buffer, from: string): Promise<{ sent?: Promise<void> }> {
    const { document } = open
    const replies: Uint8Array[] = []
    // Check for missing changes before applying the message too, because the message may supply changes that
    // a local client's edit is waiting for.
    this.#scheduleSyncForGap(open)
    try {
      const { context, step } = inspectMessage(new this.#module.IncomingMessage(bytes), bytes)
      // Remember the connection context of the latest author. A live update replaces the known context. A
      // sync reply does not, because its context may be older.
      open.context = step === UPDATE ? (context ?? open.context) : (open.context ?? context)
      const message = new this.#module.IncomingMessage(bytes)
      message.writeVarString(message.readVarString())
      const origin = step === undefined ? CURSOR_ORIGIN : this.#originFor(document)
      const receiver = new this.#module.MessageReceiver(message, origin as never)
      const apply = (): unknown => receiver.apply(document, undefined, (reply) => void replies.push(reply))
      if (step === STATE_VECTOR) await withPendingChangesHidden(document, apply)
      // Hocuspocus 3 drops an update's origin. Without the transaction, the update would be rebroadcast and
      // never stored.
      else if (step === UPDATE && this.#isVersion3) await document.transact(apply, origin)
      else await apply()
    } catch {
      this.#inbound.drop()
      return {}
    }
    this.#scheduleSyncForGap(open)
    return { sent: this.#sendReplies(open, from, replies) }
  }

  async #sendReplies(open: OpenDocument, to: string, replies: readonly Uint8Array[]): Promise<void> {
    const send = (part: unknown): Promise<void> => this.#space.send(to, open.topic, part)
    for (const reply of replies) {
      const bytes = withContext(reply, open.context)
      if (to === this.#copies.self) await this.#copies.deliver(open.stateTopic, bytes, open.receive)
      // Errors are ignored: a server that is gone needs no reply.
      else await sendParts(send, this.#copies.nextReplyId(), bytes).catch(() => {})
    }
  }

  /**
   * Chooses the Yjs transaction origin for a remote change, which decides whether Hocuspocus saves the
   * change. Saving stops once a document has no local connections. Otherwise edits on other servers would
   * keep the document in memory here, and prevent a shutdown.
   */
  #originFor(document: Document): unknown {
    if (!this.#withoutConnections.has(document) || document.getConnectionsCount() > 0) return REMOTE_ORIGIN
    return this.#skipStoreOrigin
  }

  get #skipStoreOrigin(): unknown {
    return this.#isVersion3 ? SKIP_STORE_ORIGIN_V3 : SKIP_STORE_ORIGIN
  }

  /** Hocuspocus hook: disconnects the editors when the member stops, so that they reconnect to another server. */
  async connected(): Promise<void> {
    this.#cancelDisconnect?.()
    this.#cancelDisconnect = this.#onStop(() => {
      // `connection.close` would keep the WebSocket open, and the editor would not reconnect.
      for (const { document } of this.#openDocuments.values())
        for (const { webSocket } of document.getConnections()) webSocket.close(WEBSOCKET_GOING_AWAY)
    })
  }

  /** Hocuspocus hook: forwards `document.broadcastStateless` to other servers. */
  async beforeBroadcastStateless({
    documentName: name,
    payload,
  }: beforeBroadcastStatelessPayload): Promise<void> {
    this.#publish(name, this.#newMessage(name).writeBroadcastStateless(payload).toUint8Array())
  }

  /**
   * Hocuspocus hook: takes a lock, so that servers store a document one at a time and the last write has all
   * changes.
   *
   * Without a quorum, the server stores its copy without the lock. If any server has been unreachable, it first
   * merges the database's copy.
   */
  async onStoreDocument(payload: onStoreDocumentPayload): Promise<void> {
    const { documentName: name, document } = payload
    if (document.getConnectionsCount() > 0) this.#withoutConnections.delete(document)
    else this.#withoutConnections.add(document)
    this.#storing.add(document)
    // If saving fails, Hocuspocus keeps the document in memory. Let remote changes trigger another save in
    // that case, because a successful save unloads the document.
    void document.saveMutex?.waitForUnlock().then(() => {
      if (this.#storing.has(document)) this.#withoutConnections.delete(document)
    })
    this.#addAuthorContext(payload)
    const isLocked = await this.#takeLock(name, document)
    if (!isLocked) fallbacksOf(this.#cluster).record('hocuspocus')
    const open = this.#openDocuments.get(name)
    if (open?.document !== document) return
    open.mayBeOutdated ||= !isLocked
    if (open.mayBeOutdated) await this.#mergeStoredCopy(open)
  }

  /** Takes a document's lock for one save, and resolves with whether that succeeded. */
  async #takeLock(name: string, document: Document): Promise<boolean> {
    // Hocuspocus skips `afterStoreDocument` after an error, so a failed save may still hold the document's
    // lock.
    await this.#releaseLock(name)
    const key = nameOf(name, LOCK_NAME_BYTES_MAX)
    const held = await this.#space.lock(key, { timeoutMs: STORE_TIMEOUT_MS }).catch(() => undefined)
    if (held === undefined) return false
    const release = (): void => {
      if (this.#locks.get(name)?.held === held) void this.#releaseLock(name)
    }
    this.#locks.set(name, { held, timer: after(STORE_TIMEOUT_MS, release).unref() })
    // Release the lock when the save finishes, even if it fails. Early releases of Hocuspocus 3 have no
    // `saveMutex`.
    if (document.saveMutex?.isLocked()) void document.saveMutex.waitForUnlock().then(release)
    return true
  }

  /** Adds the database's changes to a document, so that the save that follows does not overwrite them. */
  async #mergeStoredCopy(open: OpenDocument): Promise<void> {
    const { load, name } = open
    const storages = load.instance.configuration.extensions.filter(
      (extension) => extension !== this && extension.onLoadDocument && extension.onStoreDocument,
    )
    const applyUpdate = (document: Document, update: Uint8Array): unknown => {
      const bytes = this.#newMessage(name).createSyncMessage().writeUpdate(update).toUint8Array()
      const message = new this.#module.IncomingMessage(bytes)
      message.writeVarString(message.readVarString())
      return new this.#module.MessageReceiver(message).apply(document)
    }
    try {
      const hasChanged = await mergeStoredCopy({ load, storages, applyUpdate }, this.#skipStoreOrigin)
      // The other open copies may lack these changes too.
      if (hasChanged) void this.#syncDocument(open)
    } catch {
      // Without the save, this server's own changes would be lost.
      fallbacksOf(this.#cluster).record('hocuspocus')
    }
  }

  /**
   * Adds the connection context of a remote change's author to `payload`, for the extensions that save the
   * document. They see the context because Hocuspocus passes the same payload object to all hooks.
   */
  #addAuthorContext(payload: onStoreDocumentPayload): void {
    const fields = payload as unknown as Record<string, unknown>
    const [origin, field] =
      'lastContext' in fields
        ? [fields.lastTransactionOrigin, 'lastContext']
        : [fields.transactionOrigin, 'context']
    const bytes = this.#openDocuments.get(payload.documentName)?.context
    if (bytes === undefined || !isRemote(origin)) return
    const context = attempt(() => values.decode(bytes))
    if (this.#inbound.accepts(context, isRecord)) fields[field] = context
  }

  /** Hocuspocus hook: releases the document's lock. */
  async afterStoreDocument({ documentName: name, document }: afterStoreDocumentPayload): Promise<void> {
    this.#storing.delete(document)
    await this.#releaseLock(name)
  }

  async #releaseLock(name: string): Promise<void> {
    const lock = this.#locks.get(name)
    this.#locks.delete(name)
    lock?.timer.cancel()
    await lock?.held.release()
  }

  /** Hocuspocus hook: unsubscribes from a document that is no longer open here. */
  async afterUnloadDocument({ documentName: name, instance }: afterUnloadDocumentPayload): Promise<void> {
    // The document may have been reopened meanwhile, or be loading.
    if (!instance.documents.has(name) && !instance.loadingDocuments.has(name))
      this.#closeDocument(this.#openDocuments.get(name))
  }

  /** Hocuspocus hook: unsubscribes from all documents. */
  async onDestroy(): Promise<void> {
    for (const open of [...this.#openDocuments.values()]) this.#closeDocument(open)
    this.#detach()
    this.#cancelDisconnect?.()
  }

  #newMessage(name: string): OutgoingMessage {
    return new this.#module.OutgoingMessage(name)
  }

  /**
   * Broadcasts a Hocuspocus message to the other servers. Returns false if the message is too large even when
   * split into parts, the broadcast queue is full, or the cluster has stopped.
   */
  #publish(name: string, message: Uint8Array): boolean {
    const bytes = Buffer.from(message.buffer, message.byteOffset, message.length)
    const open = this.#openDocuments.get(name)
    if (open !== undefined) void this.#copies.deliver(open.stateTopic, bytes, open.receive)
    const topic = open?.topic ?? topicOf(this.#space, name)
    try {
      this.#space.broadcast(topic, bytes)
      return true
    } catch (error) {
      const inParts = (): unknown => broadcastParts(this.#space, topic, this.#cluster.self.name, bytes, error)
      return isTooLarge(error) && attempt(inParts) !== undefined
    }
  }
}
