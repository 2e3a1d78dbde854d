// Checks what the scenes record. Times are nanoseconds of one monotonic clock that all processes share.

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

/** Adds to a figure, or to a count of errors. */
const add = (figures, name, by = 1) => {
  figures[name] = (figures[name] ?? 0) + by
}

/**
 * Where members only leave, one that leaves answers a request or refuses it, and then it goes to another one. So each request to a group runs
 * once, and none fails. `outcomes` has `{ id, code, mayHaveRun }` for each call, and `ran` has `{ id }` for each run of a responder.
 */
export function compareLeave(outcomes, ran) {
  const times = {}
  for (const { id } of ran) add(times, id)
  return outcomes.flatMap(({ id, code, mayHaveRun }) => {
    if (code === undefined && times[id] === 1) return []
    const how = code === undefined ? 'was answered' : `failed with ${code}, mayHaveRun: ${mayHaveRun}`
    return [`as a member left, request ${id} ran ${times[id] ?? 0} times and ${how}`]
  })
}

/** The request before which the most later ones ran, and how many did. Each has its place among the calls as `id`, and began to run `at`. */
export function overtaken(ran) {
  const counts = ran.map(({ id, at }) => ({
    id,
    by: ran.filter((other) => other.id > id && other.at < at).length,
  }))
  return counts.reduce((most, one) => (one.by > most.by ? one : most))
}

/** `send` delivers at most once, and has delivered if it resolves. `heard` has the ids that the subscriber got. */
export function compareMail(outcomes, heard) {
  return outcomes.flatMap(({ id, code }) => {
    const times = heard.filter((other) => other === id).length
    return times > 1 || (times === 0 && code === undefined) ? [`send ${id} was delivered ${times} times`] : []
  })
}
