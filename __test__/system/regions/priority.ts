import { readdirSync } from 'node:fs'
import { constants, setPriority } from 'node:os'

/**
 * Runs all threads of a process ahead of other tests. Otherwise, waiting for a CPU would add seconds to the
 * round trips that the test has chosen.
 */
export function prioritize(pid: number | undefined): void {
  try {
    for (const thread of readdirSync(`/proc/${pid}/task`))
      setPriority(Number(thread), constants.priority.PRIORITY_HIGHEST)
  } catch {
    // The process has exited, or this one lacks the permission.
  }
}
