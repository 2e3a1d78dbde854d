// Finds out whether locks and updates resume by themselves. If not, it follows the remedy that `health()` names.
import { ask } from '../../support/member-process.mjs'
import { check, until } from '../../support/until.mjs'
import type { Outcome } from './cells.ts'
import { Activity, type Deployment, type Worker } from './deployment.ts'
import type { Data, View } from './member.ts'

const ATTEMPT_MS = 2_000
/** A problem that lasts this long needs an operator: the longest wait that clears by itself is about half of it. */
const OPERATOR_AFTER_MS = 30_000
const PATIENCE_MS = 150_000

const countMissing = (expected: string[], found: string[]): number =>
  expected.filter((item) => !found.includes(item)).length

/**
 * How many updates, writes and deletes from before an event a process lacked at `ready()`, and received later.
 * Changes during the observation do not count, because they race with `ready()`.
 */
export function countLate(before: Data, deleted: string[], atReady: Data, after: Data): number {
  const late = (kind: keyof Data) =>
    countMissing(
      before[kind].filter((item) => after[kind].includes(item)),
      atReady[kind],
    )
  const undeleted = deleted.filter((key) => atReady.keys.includes(key))
  return late('marks') + late('keys') + countMissing(undeleted, after.keys)
}

/** The problem that an operator would act on. */
function problemFor(
  problems: View['problems'],
  { faulty }: Deployment,
): View['problems'][number] | undefined {
  const codes = [
    'no-lock-quorum',
    'locks-not-bootstrapped',
    'updates-waiting',
    'awaiting-members',
    ...(faulty ? ['seed-silent', 'clock-off'] : []),
  ]
  return codes.map((wanted) => problems.find(({ code }) => code === wanted)).find(Boolean)
}

export class Observer {
  readonly #deployment: Deployment
  #token = 0
  #marks: string[] = []
  #keys: string[] = []
  #deleted: string[] = []
  #rounds = 0
  /** The processes of the last observation. */
  #synced: Worker[] = []

  constructor(deployment: Deployment) {
    this.#deployment = deployment
  }

  /** Adds a key that an event has written to those that must survive. */
  expectKey(key: string): void {
    this.#keys.push(key)
  }

  /**
   * Waits until every sound process is ready, and has taken a lock and run an update. Then repairs a faulty
   * process, and waits until all vote. Throws if a fencing token decreases, or the cluster splits.
   */
  async observe(): Promise<Outcome> {
    const deployment = this.#deployment
    const sound = deployment.workers.filter((worker) => worker !== deployment.faulty?.worker)
    const first = sound[0] as Worker
    const round = ++this.#rounds
    const remedies = new Set<string>()
    const seconds = { ready: 0, lock: 0, update: 0 }
    const began = performance.now()
    const onAll = async <T>(call: keyof typeof seconds, act: (worker: Worker, n: number) => Promise<T>) => {
      const results = await Promise.all(sound.map(act))
      seconds[call] = (performance.now() - began) / 1_000
      return results
    }
    const repeatOnAll = <T>(call: 'lock' | 'update') =>
      onAll(call, (worker, n) =>
        this.#repeat<T>(worker, call, `${round}.${n}`, n === 0 ? remedies : undefined),
      )
    const work = async () =>
      [await repeatOnAll<number>('lock'), await repeatOnAll<string[]>('update')] as const
    const [[tokens, values]] = await Promise.all([
      work(),
      onAll('ready', (worker) => worker.call('ready', 2 * PATIENCE_MS)),
    ])
    check(Math.min(...tokens) > this.#token, `the tokens ${tokens} follow ${this.#token}`)
    this.#token = Math.max(...tokens)

    // The next round deletes one of the new keys, so that a stale host has a value that must not return.
    const [written, deleted] = [[`kept-${round}`, `brief-${round}`], `brief-${round - 1}`]
    await first.call('write', written, [deleted])
    await deployment.repair()
    const keys = await this.#untilWhole()
    const marks = await this.#repeat<string[]>(first, 'update', `${round}.0`)
    if (deployment.setup.storage) await ask(deployment.workers, 'flush')

    const earlierKeys = this.#keys.filter((key) => key !== deleted)
    const deletes = [...this.#deleted, deleted]
    const lost = {
      updates: countMissing([...new Set([...this.#marks, ...values.flat()])], marks),
      writes: countMissing([...earlierKeys, ...written], keys),
      deletes: deletes.length - countMissing(deletes, keys),
    }
    const fresh = [...sound.map((_, n) => `${round}.${n}`), ...written]
    const isStateLost = round > 1 && `${[...marks, ...keys].sort()}` === `${fresh.sort()}`
    const before = { marks: this.#marks, keys: this.#keys }
    const late = deployment.activity.dataAtReady.map((data) =>
      countLate(before, this.#deleted, data, { marks, keys }),
    )
    // On a single host, a restarted process can be the only seed, which is ready immediately.
    const hasSource = deployment.hosts.length > 1 && sound.some((worker) => this.#synced.includes(worker))
    const waits = { ...seconds, ...deployment.activity.seconds }
    deployment.activity = new Activity()
    this.#synced = [...deployment.workers]
    this.#marks = marks
    this.#keys = keys
    this.#deleted = deletes.filter((key) => !keys.includes(key))
    return { remedies: [...remedies], lost, isStateLost, late, hasSource, seconds: waits }
  }

  /** Repeats a call until it succeeds. With `remedies`, it acts as the operator and records its commands. */
  async #repeat<T>(
    worker: Worker,
    call: 'lock' | 'update',
    mark: string,
    remedies?: Set<string>,
  ): Promise<T> {
    let result: T | string = ''
    let reported = { code: '', since: 0 }
    await until(`the ${call} on ${worker.name}`, PATIENCE_MS, async () => {
      result = await worker.call<T | string>(call, ATTEMPT_MS, mark)
      if (typeof result !== 'string') return true
      const { problems } = await worker.call<View>('view')
      const problem = problemFor(problems, this.#deployment)
      // All problems beside a faulty process have the same remedy.
      const code = problem && this.#deployment.faulty ? 'faulty' : (problem?.code ?? '')
      if (code !== reported.code) reported = { code, since: performance.now() }
      if (
        problem !== undefined &&
        remedies !== undefined &&
        performance.now() - reported.since > OPERATOR_AFTER_MS
      ) {
        remedies.add(await followRemedy(this.#deployment, worker, problem))
        reported.code = ''
      }
      return `${result}; problems: ${JSON.stringify(problems)}`
    })
    return result as T
  }

  /** Waits until all processes vote and have the same data. Returns the keys. */
  async #untilWhole(): Promise<string[]> {
    const { workers } = this.#deployment
    let agreed: Data = { marks: [], keys: [] }
    const isWhole = ({ isSynced, marks, keys, members, voters }: View): boolean =>
      isSynced &&
      `${marks}` === `${agreed.marks}` &&
      `${keys}` === `${agreed.keys}` &&
      members === workers.length &&
      voters.length === workers.length &&
      voters.every((status) => status === 'alive')
    const probe = async (): Promise<true | string> => {
      const views = await ask<View>(workers, 'view')
      const problems = views.flatMap((view) => view.problems)
      const split = problems.find(({ code }) => code === 'lock-groups-merged' || code === 'exit-refuted')
      check(split === undefined, `${split?.message}`)
      agreed = views[0] as View
      return views.every(isWhole) || JSON.stringify(views)
    }
    await until('one cluster with one state, in which all processes vote', PATIENCE_MS, probe, 500)
    return agreed.keys
  }
}

/** Returns the name of the remedy. */
async function followRemedy(
  deployment: Deployment,
  worker: Worker,
  problem: View['problems'][number],
): Promise<string> {
  // The commands are safe only for processes that have stopped.
  if (deployment.faulty !== undefined) {
    await deployment.repair()
    return 'repair'
  }
  const needsGroup = problem.code === 'locks-not-bootstrapped'
  if (problem.member !== undefined && problem.remedy.includes('hearsay force-leave')) {
    await worker.call('forceLeave', problem.member)
    return 'force-leave'
  }
  if (needsGroup && !problem.remedy.includes('hearsay recover')) {
    await deployment.bootstrapLocks()
    return 'bootstrap-locks'
  }
  const status = await worker.call<string>('recover')
  check(status === 'recovered', `the recovery is ${status}, although ${problem.message}`)
  return 'recover'
}
