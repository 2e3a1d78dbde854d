// `npm run test:system -- messages [--rounds 100] [--members 5] [--seed N]`: tests the promises of messages with real processes. All members broadcast,
// send, request and query all the time, while some are killed, stopped, cut off, busy and replaced. Each writes to a file when each of its calls
// began and ended, with its result, and what it heard and ran. The files outlive killed processes, and at the end `message-checker.mjs` checks
// their histories. Between the faults come the scenes of `message-scenarios.mjs`. Prints what happened, and ends with 1 after a violation.
import { mkdtempSync, openSync, readdirSync, readFileSync, rmSync, writeSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { ask as askAll } from '../../support/member-process.mjs'
import { compare, TIMEOUT_MS, TOPICS } from './message-checker.mjs'
import { deliverLate, leave, wait } from './message-scenarios.mjs'
import { Crew, random, run } from './nemesis.mjs'

const FOLDER = 'TRIAL_FOLDER'
/** Time after the last fault in which members find each other again, and time after the last call until all broadcasts have arrived. */
const WHOLE_MS = 10_000
const ARRIVE_MS = 5_000
/** How likely a member is busy after a turn, so that its event loop stands still, and for how long at most. */
const BUSY = 0.002
const BUSY_MS = 2_000
/** So many rounds pass between two with the same scene. */
const SCENE_EVERY = 10
/** From so many rounds on, a run lasts long enough for copies of messages to come over a minute late. */
const LATE_ROUNDS = 30

/** Milliseconds on a clock that all processes of the machine share. */
const now = () => Number(process.hrtime.bigint() / 1_000n) / 1_000

/** One member. Each line of its file is an array that begins with the time and what happened. */
async function member({ name: myName, port, seeds }) {
  const { Cluster } = await import('../../../dist/index.js')
  const run = `${myName}-${process.pid}`
  const file = openSync(join(process.env[FOLDER], run), 'a')
  const note = (...what) => writeSync(file, `${JSON.stringify([now(), ...what])}\n`)
  const cluster = await Cluster.start({ cluster: 'messages', name: myName, bind: `127.0.0.1:${port}`, seeds })
  const wanted = [TOPICS[0], TOPICS[1 + (process.pid % 2)]]
  for (const topic of wanted) cluster.subscribe(topic, ([from, n]) => note('heard', topic, from, n))
  cluster.subscribe('mail', (id) => note('mail', id))
  cluster.respond('work', async (id) => {
    note('ran', id)
    await sleep(Math.random() * 20)
    return [id, run]
  })
  // As a responder that only does something.
  cluster.respond('charge', (id) => {
    note('ran', id)
  })
  cluster.on('lagged', ({ source, dropped }) => source === 'broadcasts' && note('lagged', dropped))
  note('ready', wanted, cluster.self.name)

  let [isQuiet, last] = [false, 0]
  const calls = new Set()
  /** Notes how a call ended. */
  const call = (kind, id, begin) => {
    // First, because others may have it before this process goes on.
    note('call', kind, id)
    const ended = begin().then(
      (value) => note('done', kind, id, value),
      (error) => note('failed', kind, id, error.code ?? String(error), error.mayHaveRun),
    )
    calls.add(ended)
    ended.then(() => calls.delete(ended))
  }
  const ask = async (id) => {
    const answers = []
    for await (const { from, value, error } of cluster.query('work', id, { timeoutMs: TIMEOUT_MS })) {
      answers.push([from, value?.[0], value?.[1], error?.code])
    }
    return answers
  }
  const counts = new Map(TOPICS.map((topic) => [topic, 0]))
  const talk = async () => {
    while (!isQuiet) {
      for (const [topic, n] of counts) {
        if (Math.random() < 0.5) continue
        counts.set(topic, n + 1)
        note('said', topic, n)
        const sent = cluster.broadcast(topic, [run, n])
        if (topic === TOPICS[0] && n % 50 === 0)
          call('reached', `${run}/${n}`, () => sent.reached({ timeoutMs: TIMEOUT_MS }))
      }
      const alive = cluster.members()
      const { name } = alive[Math.floor(Math.random() * alive.length)]
      const id = `${run}/${last++}`
      const timeoutMs = TIMEOUT_MS
      if (last % 20 === 0) call('query', id, () => ask(id))
      else if (last % 20 === 10) call('charge', id, () => cluster.request(name, 'charge', id, { timeoutMs }))
      else if (last % 4 === 0) call('any', id, () => cluster.request({ tags: {} }, 'work', id, { timeoutMs }))
      else if (last % 2 === 0) call('request', id, () => cluster.request(name, 'work', id, { timeoutMs }))
      else call('send', id, () => cluster.send(name, 'mail', id, { timeoutMs }))
      await sleep(Math.random() * 10)
      if (Math.random() < BUSY) {
        const until = now() + Math.random() * BUSY_MS
        while (now() < until);
      }
    }
  }
  void talk()
  /** Ends all calls, and notes `why`. */
  const end = async (why) => {
    isQuiet = true
    await Promise.all(calls)
    note(why)
  }
  return {
    cluster,
    end: () => end('ended'),
    async stop() {
      await end('left')
      await cluster.leave()
    },
  }
}

/** What one run has noted. `ends` is 'ended' if it was there until the end, 'left' if it left, and undefined if it was killed at `endedAt`. */
function read(folder, run) {
  // A process that is killed may leave half a line.
  const lines = readFileSync(join(folder, run), 'utf8').split('\n').slice(0, -1)
  const notes = lines.map((line) => JSON.parse(line))
  const kinds = {}
  const of = (kind) => (kinds[kind] ??= notes.filter(([, what]) => what === kind))
  const ends = ['ended', 'left'].find((kind) => of(kind).length > 0)
  return { run, of, ends, endedAt: notes.at(-1)?.[0] }
}

/** Runs the rounds. Returns what happened; `violations` must be empty. */
export async function trial({ rounds, members: count, seed, longestMs = 7_000, print = () => {} }) {
  const folder = mkdtempSync(join(tmpdir(), 'hearsay-messages-'))
  process.env[FOLDER] = folder
  const draw = random(seed)
  const crew = new Crew({ file: fileURLToPath(import.meta.url), draw, longestMs })
  const scenes = { leaves: 0, askedAtLeaves: 0, queues: 0, overtakenBy: 0, lateCopies: 0 }
  const violations = []
  // This scene mostly waits, so the rounds go on beside it.
  const late =
    rounds < LATE_ROUNDS ? [] : deliverLate(scenes).catch((error) => [`late copies: ${error.message}`])
  try {
    for (let n = 0; n < count; n++) await crew.start()
    for (let round = 1; round <= rounds; round++) {
      await crew.begin(round).ended
      await sleep(draw(1_000))
      const scene = { 6: leave, 9: wait }[round % SCENE_EVERY]
      for (const text of (await scene?.(draw, scenes)) ?? []) violations.push(`round ${round}: ${text}`)
      if (round % 20 === 0) print(`${round} rounds`)
    }
    await sleep(WHOLE_MS)
    await askAll([...crew.members], 'end')
    await sleep(ARRIVE_MS)
    await crew.killAll()
    const runs = readdirSync(folder).map((run) => read(folder, run))
    const found = compare(runs)
    if (found.violations.length === 0) rmSync(folder, { recursive: true })
    violations.push(...(await late), ...found.violations)
    const whole = runs.filter(({ ends }) => ends === 'ended').length
    return { ...found, ...scenes, runs: runs.length, whole, violations: violations.slice(0, 10) }
  } finally {
    await crew.killAll()
  }
}

await run(import.meta.url, { member, trial, rounds: 100 })
