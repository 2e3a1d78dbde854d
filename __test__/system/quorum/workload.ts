// A process's work under faults: it competes for two locks, increments a counter, and records the results.
import { appendFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Cluster, HearsayError } from '../../../ts/index.ts'
import { type Entry, now } from './history.ts'

/** The process holds `leader` for as long as it can, and `job` only briefly. */
const HOLD_MS = { leader: Number.POSITIVE_INFINITY, job: 100 }
const SAMPLE_INTERVAL_MS = 100
const PAUSE_MS = 500
/** A call that times out loses its place in the queue, and could starve on a busy machine. */
const TIMEOUT_MS = 60_000

export interface Progress {
  /** When the process last called for a `job` lock that it got, and for an update that was confirmed. */
  lockedAt: number
  updatedAt: number
  isLeader: boolean
}

/** Returns the message of an error after which the call may be repeated. */
export function messageOf(error: HearsayError): string {
  if (/^ERR_HEARSAY_(TIMEOUT|NO_QUORUM|LOCK_LOST)$/.test(error.code)) return error.message
  throw error
}

async function repeat(call: () => Promise<void>): Promise<never> {
  for (;;) {
    await call().catch(messageOf)
    await sleep(PAUSE_MS)
  }
}

/** Works until the process exits, and keeps the result up to date. `file` gets an `Entry` per line. */
export function startWorkload(cluster: Cluster, file: string): Progress {
  const progress: Progress = { lockedAt: 0, updatedAt: 0, isLeader: false }
  const holder = `${cluster.self.name} (${process.pid})`
  const record = (entry: Entry): void => appendFileSync(file, `${JSON.stringify(entry)}\n`)
  const hold = async (lock: keyof typeof HOLD_MS, lease: { valid: boolean; token: number }) => {
    const end = now() + HOLD_MS[lock]
    for (let from = now(); lease.valid; from = now()) {
      record({ kind: 'lease', lock, holder, token: lease.token, from, to: now() })
      if (from >= end) return
      await sleep(SAMPLE_INTERVAL_MS)
    }
  }
  const options = { timeoutMs: TIMEOUT_MS }

  void repeat(() =>
    cluster.lock(
      'leader',
      async (lease) => {
        progress.isLeader = true
        await hold('leader', lease)
        progress.isLeader = false
      },
      options,
    ),
  )
  void repeat(async () => {
    const from = now()
    await cluster.lock('job', (lease) => hold('job', lease), options)
    progress.lockedAt = from
  })
  void repeat(async () => {
    const from = now()
    const value = (await cluster.state.update('count', (count) => Number(count ?? 0) + 1, options)) as number
    record({ kind: 'update', value, from, to: now() })
    progress.updatedAt = from
  })
  return progress
}
