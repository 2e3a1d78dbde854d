// Draws what browsers do with their sessions, and runs it on a site.
import { mock } from 'node:test'
import { seeded } from '../../../support/seeded.ts'

export const HOUR_MS = 3_600_000
const BROWSERS = 2
const STEPS = 24
/** A break after which a session of an hour is due for renewal. Stored sessions expire in real time, so all breaks together stay shorter. */
const BREAK_MS = 7 * 60_000
const BREAKS_MAX = 6

/** A call of the application on `request.session`. Times are relative to the start of the sequence. */
export type Call =
  | ['set', key: string, value: unknown]
  | ['delete', key: string]
  | ['maxAge', ms: number | null]
  | ['expires', ms: number | false]
  | ['sameSite', value: 'strict' | 'lax']
  | ['regenerate', keep?: string[]]
  | ['save' | 'reload' | 'touch' | 'destroy' | 'unset']
  /** Lets the concurrent requests finish first, still without any I/O. */
  | ['yield']

export interface Visit {
  server: number
  calls: Call[]
}

export type Step =
  | { type: 'request' | 'begin slow request' | 'request with an old cookie'; browser: number; visit: Visit }
  /** All requests load the session, and then continue in the same tick. Only the response at `main` reaches the browser. */
  | { type: 'page'; browser: number; visits: Visit[]; main: number }
  | { type: 'finish slow request' | 'break' }
  | { type: 'clear'; server: number }

/** A request as the application receives it. It loads the session, calls `loaded` and awaits it, and then makes the calls. */
export interface Job {
  calls: Call[]
  startedAt: number
  loaded(): Promise<void>
}

export interface Answer {
  status: number
  body: string
  setCookie: string | undefined
}

/** An application on one or several servers. */
export interface Site {
  request(server: number, cookie: string, job: Job): Promise<Answer>
  clear?(server: number): Promise<void>
  /** Lists the stored sessions. */
  list?(server: number): Promise<unknown>
}

export interface Traits {
  /** Whether a request saves a session that it has not changed. Its order among concurrent requests then matters. */
  savesUnchanged: boolean
  /** Whether a change is rejected once its session was regenerated or destroyed. */
  rejectsStaleChanges: boolean
  /** Values of `maxAge` that only this host accepts. */
  maxAges: number[]
}

export type Pick = <const T>(choices: readonly T[]) => T

export function pickerOf(seed: number): Pick {
  const random = seeded(seed)
  return (choices) => choices[Math.floor(random() * choices.length)] as never
}

const KEYS = ['user', 'cart', 'data', 'at']
const VALUES = [
  'ada',
  'zoë 🛒',
  '\ud800"\\',
  '',
  0,
  null,
  undefined,
  [1, { a: null }],
  new Date(0),
  'x'.repeat(5_000),
]

function drawCall(pick: Pick, { maxAges }: Traits): Call {
  const change = (): Call => ['set', pick(KEYS), pick(VALUES)]
  return pick<() => Call>([
    ...Array(7).fill(change),
    () => ['delete', pick(KEYS)],
    () => ['maxAge', pick([0, -1, HOUR_MS, HOUR_MS + 60_000, 24 * HOUR_MS + 0.5, 1e14, null, ...maxAges])],
    () => ['expires', pick([-HOUR_MS, 240 * HOUR_MS, 241 * HOUR_MS, false])],
    () => ['sameSite', pick(['strict', 'lax'])],
    () => pick<Call>([['regenerate'], ['regenerate', ['user']]]),
    () => [pick(['save', 'reload', 'touch'])],
    () => [pick(['save', 'destroy', 'unset'])],
  ])()
}

export function drawSteps(pick: Pick, traits: Traits): Step[] {
  const { savesUnchanged, rejectsStaleChanges } = traits
  const server = () => pick([0, 1, 2])
  const visit = (): Visit => ({
    server: server(),
    calls: Array.from({ length: pick([0, 1, 1, 2, 3]) }, () => drawCall(pick, traits)),
  })
  const page = (browser: number): Step => {
    const endsSession = rejectsStaleChanges && pick([true, false])
    if (savesUnchanged && !endsSession) return { type: 'request', browser, visit: visit() }
    const change = (): Call[] => [['set', 'cart', pick(VALUES)]]
    // A renewal can undo a change only if it is stored later.
    const read = (): Call[] => pick<Call[]>([[], [['yield']], [['yield']]])
    const main = pick([0, 1, 2, 3])
    const first = server()
    const mainCalls = endsSession
      ? [pick<Call>([['regenerate', ['user']], ['regenerate'], ['destroy']])]
      : change()
    const visits = [0, 1, 2, 3].map((n) => ({
      server: (first + n) % 3,
      calls: n === main ? mainCalls : endsSession ? change() : read(),
    }))
    return { type: 'page', browser, visits, main }
  }
  let breaks = 0
  return Array.from({ length: STEPS }).flatMap((): Step[] => {
    const browser = pick(Array.from({ length: BROWSERS }, (_, n) => n))
    return pick<() => Step[]>([
      ...Array(6).fill(() => [{ type: 'request', browser, visit: visit() }]),
      () => (breaks++ < BREAKS_MAX ? [{ type: 'break' }, page(browser)] : []),
      () => (breaks++ < BREAKS_MAX ? [{ type: 'break' }, page(browser)] : []),
      () => [{ type: 'begin slow request', browser, visit: visit() }],
      () => [{ type: 'finish slow request' }],
      () => [
        pick<Step>([
          ...Array(4).fill({ type: 'request with an old cookie', browser, visit: visit() }),
          { type: 'clear', server: server() },
        ]),
      ],
    ])()
  })
}

/** Runs the steps from the date `startedAt`, and returns what the application and the browsers have observed. */
export async function run(site: Site, steps: Step[], startedAt: number): Promise<unknown[]> {
  mock.timers.setTime(startedAt)
  const seen: unknown[] = []
  /** Each browser's cookies, newest first. Browsers ignore the expiry, so that the server has to enforce it. */
  const jars = Array.from({ length: BROWSERS }, (): string[] => [])
  const slow: (() => Promise<void>)[] = []

  /** Sends a request, and waits until it has loaded its session. */
  async function begin(browser: number, { server, calls }: Visit, cookie = jars[browser]?.[0] ?? '') {
    let [hasLoaded, resume] = [() => {}, () => {}]
    const arrived = new Promise<void>((resolve) => (hasLoaded = resolve))
    const loaded = () => {
      hasLoaded()
      return new Promise<void>((resolve) => (resume = resolve))
    }
    const answer = site.request(server, cookie, { calls, startedAt, loaded })
    await Promise.race([arrived, answer])
    return async (isObserved = true) => {
      resume()
      const { status, body, setCookie } = await answer
      if (!isObserved) return
      const [pair, ...attributes] = setCookie?.split('; ') ?? []
      seen.push({
        browser,
        calls,
        status,
        body,
        attributes,
        isNewCookie: pair !== undefined && pair !== cookie,
      })
      if (pair !== undefined && pair !== jars[browser]?.[0]) jars[browser]?.unshift(pair)
    }
  }

  for (const [n, step] of steps.entries()) {
    if (step.type === 'request') await (await begin(step.browser, step.visit))()
    else if (step.type === 'request with an old cookie')
      await (await begin(step.browser, step.visit, jars[step.browser]?.[1]))()
    else if (step.type === 'begin slow request') slow.push(await begin(step.browser, step.visit))
    else if (step.type === 'finish slow request') await slow.shift()?.()
    else if (step.type === 'break') mock.timers.tick(BREAK_MS)
    else if (step.type === 'clear') await site.clear?.(step.server)
    else if (step.type === 'page') {
      const requests = await Promise.all(step.visits.map((visit) => begin(step.browser, visit)))
      await Promise.all(requests.map((finish, i) => finish(i === step.main)))
    }
    if (site.list) seen.push({ after: step, stored: await site.list(n % 3) })
  }
  for (const finish of slow) await finish()
  for (const [browser, jar] of jars.entries())
    for (const [n, cookie] of [...new Set(jar)].entries())
      await (await begin(browser, { server: n % 3, calls: [] }, cookie))()
  return seen
}
