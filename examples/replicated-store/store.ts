// A Dynamo-style store. Each key is on the disks of three members, so capacity grows with the cluster.
// Reads and writes wait for two replicas, the last writer wins, and Merkle trees find what a replica lacks.
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Cluster, Roster } from 'hearsay'
import { ownersOf, QUORUM, Rejected, Replica, SHARD_IDS } from './replica.ts'
import { byAge, type Item, shardOf } from './shard.ts'
import { fill, repair } from './transfers.ts'

const REPAIR_INTERVAL_MS = 1_000
const REJECTED_RETRY_MS = 50
const ATTEMPTS_MAX = 20

export interface Store {
  readonly roster: Roster
  get(key: string): Promise<string | undefined>
  /** A write that rejects may still take effect. */
  set(key: string, value: string): Promise<void>
  /** Lists the items on this member. */
  items(): Item[]
  /** Stops the repairs. */
  close(): void
}

/** Resolves with the first `QUORUM` results, or with all of them if there are fewer calls. */
function quorum<T>(calls: Promise<T>[]): Promise<T[]> {
  const needed = Math.min(QUORUM, calls.length)
  return new Promise((resolve, reject) => {
    const results: T[] = []
    const counted = calls.map(async (call) => results.push(await call) === needed && resolve(results))
    void Promise.allSettled(counted).then((outcomes) => {
      const errors = outcomes.flatMap((outcome) => (outcome.status === 'rejected' ? outcome.reason : []))
      reject(errors.find((error) => error instanceof Rejected) ?? new Error('too few replicas answered'))
    })
  })
}

/** Repeats an attempt that a replica has rejected, because a change of the roster needs a moment to reach all members. */
async function retryRejected<T>(attempt: () => Promise<T>): Promise<T> {
  for (let attempts = 1; ; attempts++) {
    try {
      return await attempt()
    } catch (error) {
      if (!(error instanceof Rejected) || attempts === ATTEMPTS_MAX) throw error
      await sleep(REJECTED_RETRY_MS)
    }
  }
}

async function read(replica: Replica, key: string): Promise<Item | undefined> {
  const { roster } = replica
  const found = await quorum(
    ownersOf(roster, shardOf(key)).map((owner) => replica.call(owner, roster.version, 'read', key)),
  )
  return found
    .filter((item) => item !== null)
    .sort(byAge)
    .at(-1)
}

async function write(replica: Replica, item: Item): Promise<void> {
  const { roster } = replica
  const id = shardOf(item.key)
  const calls = new Map<string, Promise<null>>()
  const send = (owner: string): Promise<null> => {
    const call = calls.get(owner) ?? replica.call(owner, roster.version, 'write', { id, items: [item] })
    calls.set(owner, call)
    return call
  }
  const placements = roster.next ? [roster, roster.next] : [roster]
  await Promise.all(placements.map((placement) => quorum(ownersOf(placement, id).map(send))))
}

async function keepRepairing(replica: Replica, signal: AbortSignal): Promise<void> {
  while (!signal.aborted) {
    await repair(replica).catch((error) => console.error('repair failed:', error))
    await sleep(REPAIR_INTERVAL_MS, undefined, { ref: false })
  }
}

/** `directory` must be on the volume of the member's `storage`, so that the roster notices if it is lost. */
export async function startStore(cluster: Cluster, directory: string): Promise<Store> {
  const replica = new Replica(cluster, directory)
  await replica.roster.join((change) => fill(replica, change))
  const closing = new AbortController()
  void keepRepairing(replica, closing.signal)

  return {
    roster: replica.roster,
    get: async (key) => (await retryRejected(() => read(replica, key)))?.value,
    async set(key, value) {
      const previous = await retryRejected(() => read(replica, key))
      // The previous writer's clock may be ahead.
      const item = { key, value, time: Math.max(Date.now(), (previous?.time ?? 0) + 1), id: randomUUID() }
      await retryRejected(() => write(replica, item))
    },
    items: () => SHARD_IDS.flatMap((id) => [...replica.shard(id).items.values()]),
    close: () => closing.abort(),
  }
}
