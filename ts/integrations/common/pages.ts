import { nextTurn } from '../../common/timers.ts'
import type { State } from '../../state/state.ts'

/** Reading this many entries blocks the event loop for about 10 ms, and destroying as many sessions for 60 ms. */
const PAGE_KEYS_MAX = 1_000

/**
 * Yields the keys with this prefix in sorted pages, and lets the event loop run between two pages. A key that
 * exists throughout is yielded exactly once.
 */
export async function* keyPages(state: State, prefix: string): AsyncGenerator<string[]> {
  let after = ''
  for (;;) {
    const keys = state.keys({ prefix, after, limit: PAGE_KEYS_MAX })
    yield keys
    const last = keys[PAGE_KEYS_MAX - 1]
    // Keys that are not valid UTF-8 change when they are decoded, and could keep the cursor from advancing.
    if (last === undefined || Buffer.compare(Buffer.from(last), Buffer.from(after)) <= 0) return
    after = last
    await nextTurn()
  }
}

/** Yields a list in pages, and lets the event loop run before each. */
export async function* pagesOf(keys: readonly string[]): AsyncGenerator<string[]> {
  for (let first = 0; first < keys.length; first += PAGE_KEYS_MAX) {
    await nextTurn()
    yield keys.slice(first, first + PAGE_KEYS_MAX)
  }
}
