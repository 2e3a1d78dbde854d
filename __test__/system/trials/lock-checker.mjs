// Checks a history of locks, leaders and claims against what docs/locks.md, docs/jobs.md and "What holds" in docs/protocol/locks.md promise. Times are
// nanoseconds of one monotonic clock that all processes share.
//
// - `writes`: `{ key, token, at }`. The writer held the lock of `key` at that moment, as `valid` or the signal told it just after.
// - `calls`: `{ op, key, start, end, result, token, began, done }`. `op` is `lock` or `claim`. `result` is `ok`, `true`, `false` or the code of an
//   error, and undefined if the process ended before. `began` and `done` are when the function of `lock` was called and had ended.
// - A leader that needs a tag adds `untagged` to the writes that it makes without the tag: for how many milliseconds its loop has slept since it
//   lost the tag. Unlike the clock, that does not go on while the process stands still.

/** A leader that loses a tag of its filter stands down within this time. */
const STANDS_DOWN_MS = 1_000
/** For so long after its start a member certainly waits to meet the others before it claims (C0), in nanoseconds. */
const MEET_NS = 5e9

/** Groups the items of a list by key. */
function byKey(items) {
  const groups = new Map()
  for (const item of items) {
    const group = groups.get(item.key)
    if (group === undefined) groups.set(item.key, [item])
    else group.push(item)
  }
  return groups
}

/** A key has one holder at a time, and each one has a larger token than the one before: no write follows one with a larger token. */
function checkWrites(key, writes, fail) {
  writes.sort((a, b) => a.at - b.at)
  for (let n = 1; n < writes.length; n++) {
    const [before, after] = [writes[n - 1], writes[n]]
    if (after.token < before.token)
      fail(`'${key}': token ${after.token} wrote ${after.at - before.at} ns after ${before.token}`)
  }
}

/** Only a member with the tags begins to lead, and one that loses them stands down. The writes are in order. */
function checkTags(key, writes, fail) {
  for (const [n, { token, untagged }] of writes.entries()) {
    if (untagged === undefined) continue
    if (writes[n - 1]?.token !== token) fail(`'${key}': token ${token} began to lead without the tag`)
    if (untagged > STANDS_DOWN_MS && writes[n + 1]?.token !== token)
      fail(`'${key}': token ${token} led for ${untagged} ms without the tag`)
  }
}

/**
 * Who asks after somebody got the key has a larger token. A call of `lock` resolves only if nobody else got the key until its function had
 * ended; else it rejects with `ERR_HEARSAY_LOCK_LOST`.
 */
function checkCalls(key, calls, writes, fail) {
  const granted = calls.filter(({ began }) => began !== undefined).sort((a, b) => a.began - b.began)
  const asked = [...granted].sort((a, b) => a.start - b.start)
  let next = 0
  let largest = 0
  for (const call of asked) {
    for (; next < granted.length && granted[next].began < call.start; next++)
      largest = Math.max(largest, granted[next].token)
    if (call.token <= largest) fail(`'${key}': token ${call.token} was granted after ${largest}`)
  }
  const uses = [...granted.map(({ began, token }) => ({ at: began, token })), ...writes]
  uses.sort((a, b) => a.at - b.at)
  let first = 0
  for (const call of granted.filter(({ result }) => result === 'ok')) {
    while (first < uses.length && uses[first].at < call.began) first++
    for (let n = first; n < uses.length && uses[n].at < call.done; n++) {
      if (uses[n].token <= call.token) continue
      fail(
        `'${key}': the call with token ${call.token} resolved, but ${uses[n].token} had the key before its end`,
      )
      break
    }
  }
}

/** With `minMembers` over half of all, `claim` is true once for each key, whatever happens. */
function checkClaims(key, claims, fail) {
  const got = claims.filter(({ result }) => result === 'true')
  if (got.length > 1) fail(`'${key}' was claimed by ${got.length} calls`)
}

/** The violations in a history, 10 at most. */
export function check({ calls, writes }) {
  const violations = []
  const fail = (text) => violations.push(text)
  const written = byKey(writes)
  for (const [key, all] of written) {
    checkWrites(key, all, fail)
    checkTags(key, all, fail)
  }
  for (const [key, all] of byKey(calls.filter(({ op }) => op === 'lock'))) {
    checkCalls(key, all, written.get(key) ?? [], fail)
  }
  for (const [key, all] of byKey(calls.filter(({ op }) => op === 'claim'))) checkClaims(key, all, fail)
  return violations.slice(0, 10)
}

/** The violations in the claims of members that started at once, each with the `start` of its member: nothing failed, so each key is granted once. */
export function checkStart(claims) {
  const first = Math.min(...claims.map(({ start }) => start))
  const violations = []
  for (const [key, all] of byKey(claims)) {
    const got = all.filter(({ result }) => result === 'true')
    const failed = all.find(({ result }) => result !== 'true' && result !== 'false')
    if (failed !== undefined)
      violations.push(`a claim of '${key}' in a new cluster failed with ${failed.result}`)
    else if (got.length !== 1 && got.every(({ end }) => end < first + MEET_NS))
      violations.push(`'${key}' was claimed by ${got.length} members that started at once`)
  }
  return violations
}

/** The violations in the writes `since` some time after two clusters have met: each key has a holder, and no earlier one had a larger token. */
export function checkMet(before, since) {
  const violations = []
  const fail = (text) => violations.push(text)
  const written = byKey(since)
  for (const [key, earlier] of byKey(before)) {
    const largest = earlier.reduce((most, { token }) => Math.max(most, token), 0)
    const writes = written.get(key) ?? []
    const stale = writes.find(({ token }) => token < largest)
    if (writes.length === 0) fail(`'${key}' has no holder`)
    else if (stale !== undefined) fail(`'${key}': token ${stale.token} still writes after ${largest}`)
    else checkWrites(key, writes, fail)
  }
  return violations
}
