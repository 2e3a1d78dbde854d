// Holds the histories of `messages.mjs` and of its scenes to what docs/pubsub.md, docs/rpc.md, docs/protocol/messaging.md and docs/protocol/queries.md promise.

/** How long a call may take. */
export const TIMEOUT_MS = 4_000
/** Topics of broadcasts: the first one is for all, each of the others for every second member. */
export const TOPICS = ['all', 'even', 'odd']

/** Adds to a figure, or to a count of errors. */
const add = (figures, name, by = 1) => {
  figures[name] = (figures[name] ?? 0) + by
}

/** Each subscriber gets a broadcast once and in order, and those that are still there at the end have all. */
function compareBroadcasts(runs, figures, violations) {
  /** Broadcasts that have left the process of their sender. */
  const known = new Set()
  for (const each of runs) {
    each.heard = new Set()
    const last = new Map()
    for (const [, , topic, from, n] of each.of('heard')) {
      const log = `${topic} of ${from}`
      if (n <= (last.get(log) ?? -1)) violations.push(`${each.run} heard ${log}: ${n} after ${last.get(log)}`)
      last.set(log, n)
      each.heard.add(`${log} ${n}`)
      if (from !== each.run) known.add(`${log} ${n}`)
    }
    add(figures, 'heard', each.heard.size)
  }
  for (const { run, of, ends } of runs) {
    for (const [at, , topic, n] of of('said')) {
      add(figures, 'broadcasts')
      const said = `${topic} of ${run} ${n}`
      if (ends === undefined && !known.has(said)) continue
      for (const each of runs) {
        if (each.ends !== 'ended') continue
        const [[readyAt, , wanted]] = each.of('ready')
        if (at > readyAt && wanted.includes(topic) && !each.heard.has(said))
          each.missing = [...(each.missing ?? []), said]
      }
    }
  }
  for (const { run, of, missing = [] } of runs) {
    const lagged = of('lagged').reduce((sum, [, , dropped]) => sum + dropped, 0)
    add(figures, 'lagged', lagged)
    if (missing.length > lagged)
      violations.push(
        `${run} lacks ${missing.length} broadcasts, and was told of ${lagged}: ${missing.slice(0, 3).join('; ')}`,
      )
  }
}

/** `reached` counts only members that have the broadcast, its sender included. */
function compareReached(runs, violations) {
  const heard = new Map()
  for (const { of } of runs)
    for (const [, , topic, from, n] of of('heard'))
      if (topic === TOPICS[0]) heard.set(`${from}/${n}`, (heard.get(`${from}/${n}`) ?? 0) + 1)
  for (const { of } of runs) {
    const began = new Map(of('call').map(([at, , , id]) => [id, at]))
    for (const [endedAt, , kind, id, value] of of('done')) {
      if (kind !== 'reached') continue
      // A process may have been killed after it had the broadcast, and before its subscribers heard it.
      const killed = runs.filter(
        (other) =>
          other.ends === undefined && other.endedAt > began.get(id) - TIMEOUT_MS && other.endedAt < endedAt,
      )
      if (value.members > value.of || value.members > (heard.get(id) ?? 0) + killed.length)
        violations.push(
          `broadcast ${id} reached ${value.members} of ${value.of}, and ${heard.get(id)} heard it`,
        )
    }
  }
}

/** Responders and subscribers get each call at most once, after it began, and its outcome is true. */
function compareCalls(runs, figures, violations) {
  const taken = { mail: new Map(), ran: new Map() }
  // `reached` names a broadcast, whose numbers are counted apart.
  const began = new Map(
    runs.flatMap(({ of }) =>
      of('call').flatMap(([at, , kind, id]) => (kind === 'reached' ? [] : [[id, at]])),
    ),
  )
  for (const { run, of } of runs) {
    for (const kind of ['mail', 'ran'])
      for (const [at, , id] of of(kind)) {
        taken[kind].set(id, [...(taken[kind].get(id) ?? []), run])
        if (!(at >= began.get(id))) violations.push(`${run} got ${id} before anybody called`)
      }
  }
  for (const { run, of, ends } of runs) {
    const outcomes = new Map([...of('done'), ...of('failed')].map((note) => [`${note[2]} ${note[3]}`, note]))
    for (const [at, , kind, id] of of('call')) {
      add(figures, kind)
      if (kind === 'reached') continue
      const by = taken[kind === 'send' ? 'mail' : 'ran'].get(id) ?? []
      if (new Set(by).size < by.length || (kind !== 'query' && by.length > 1))
        violations.push(`${kind} ${id} was taken by ${by}`)
      const outcome = outcomes.get(`${kind} ${id}`)
      if (outcome === undefined) {
        if (ends !== undefined) violations.push(`${kind} ${id} of ${run} has not ended`)
        continue
      }
      const [endedAt, what, , , value, mayHaveRun] = outcome
      figures.longestMs = Math.max(figures.longestMs, Math.round(endedAt - at))
      if (what === 'failed') {
        add(figures.failed, value)
        if (mayHaveRun === false && by.length > 0)
          violations.push(`${kind} ${id} failed with ${value}, as if it had not run`)
        // It may have run, as its error says, and has not.
        if (mayHaveRun === true && by.length === 0) add(figures, 'uncertain')
        // A request to any one of a group goes on to the next member as long as it has not run.
        if (kind === 'any' && mayHaveRun === false && value === 'ERR_HEARSAY_UNKNOWN_MEMBER')
          violations.push(`request ${id} to anybody was refused, and went to nobody else`)
      } else if (kind === 'charge' && (value !== null || by.length !== 1)) {
        violations.push(`request ${id} for nothing got ${JSON.stringify(value)}, and was run by ${by}`)
      } else if (['request', 'any'].includes(kind) && (value[0] !== id || !by.includes(value[1]))) {
        violations.push(`request ${id} got the answer ${value}, and was run by ${by}`)
      } else if (kind === 'query') {
        const answers = value.filter(([, , , code]) => code === null)
        const wrong = answers.some(([, asked, answered]) => asked !== id || !by.includes(answered))
        if (wrong || new Set(value.map(([from]) => from)).size < value.length)
          violations.push(`query ${id} got ${JSON.stringify(value)}`)
      }
    }
  }
}

/** The figures and the violations in what the runs of a crew have noted. */
export function compare(runs) {
  const figures = { failed: {}, longestMs: 0 }
  const violations = []
  compareBroadcasts(runs, figures, violations)
  compareReached(runs, violations)
  compareCalls(runs, figures, violations)
  return { ...figures, violations }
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
