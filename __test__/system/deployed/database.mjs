// A database that is slow and sometimes fails. It runs in the harness, so it outlives the servers.
import { setTimeout as sleep } from 'node:timers/promises'

const FAILURE = 'the database is unavailable'
const FAIL_EVERY = 7

export class Database {
  queries = 0
  failures = 0

  constructor(operations) {
    this.operations = operations
  }

  /** Takes 20 to 240 ms, most of it after the operation, so a result can be stale when it arrives. */
  async run(operation, args) {
    const count = ++this.queries
    await sleep(10 + ((count * 37) % 61))
    if (count % FAIL_EVERY === 0) {
      this.failures++
      throw new Error(FAILURE)
    }
    const result = structuredClone(await this.operations[operation](...args))
    await sleep(10 + ((count * 71) % 161))
    return result
  }
}

export const isDatabaseFailure = (error) => String(error).includes(FAILURE)

/** Repeats `work` while the database fails it. Any other error is thrown. */
export async function retry(work, isTransient = isDatabaseFailure) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await work()
    } catch (error) {
      if (attempt === 20 || !isTransient(error)) throw error
    }
  }
}
