// Finds out whether locks and updates resume by themselves. If not, it follows the remedy that `health()` names.
import { ask } from '../../support/member-process.mjs'
import { check, until } from '../../support/until.mjs'
import type { Deployment, Worker } from './deployment.js'
import type { Proof, View } from './member.js'

export interface Outcome {
  /** The commands that an operator had to run. */
  remedies: string[]
  /** Whether the earlier updates are gone. */
  isStateLost: boolean
}

const ATTEMPT_MS = 2_000
/** A problem that lasts this long needs an operator: the longest wait that clears by itself is about half of it. */
const OPERATOR_AFTER_MS = 30_000
const PATIENCE_MS = 150_000

export class Observer {
  readonly #deployment: Deployment
  #token = 0
  #marks: string[] = []
  #rounds = 0

  constructor(deployment: Deployment) {
    this.#deployment = deployment
  }

  /**
   * Waits until every process has taken a lock, run an update and become a voter. Throws if a fencing token
   * decreases, only some updates are lost, or the cluster splits.
   */
  async observe(): Promise<Outcome> {
    const { workers, setup } = this.#deployment
    const round = ++this.#rounds
    const earlier = this.#marks
    const remedies: string[] = []
    const results = await Promise.all(
      workers.map((worker, index) =>
        this.#work(worker, `${round}.${index}`, index === 0 ? remedies : undefined),
      ),
    )
    const tokens = results.map(({ token }) => token)
    check(Math.min(...tokens) > this.#token, `the tokens ${tokens} follow ${this.#token}`)
    this.#token = Math.max(...tokens)

    await this.#untilAllVote()
    this.#marks = (await this.#work(workers[0] as Worker, `${round}.0`)).marks
    const confirmed = results.flatMap(({ marks }) => marks)
    check(
      confirmed.every((mark) => this.#marks.includes(mark)),
      `the updates ${confirmed} were confirmed, but the value is ${this.#marks}`,
    )
    const kept = earlier.filter((mark) => this.#marks.includes(mark))
    check([0, earlier.length].includes(kept.length), `of the updates ${earlier}, only ${kept} are left`)
    if (setup.storage) await ask(workers, 'flush')
    return { remedies, isStateLost: kept.length < earlier.length }
  }

  /** Repeats a lock and an update until both succeed. With `remedies`, it acts as the operator and records its commands. */
  async #work(worker: Worker, mark: string, remedies?: string[]): Promise<Proof> {
    let result: Proof | string = ''
    let reported = { code: '', since: 0 }
    await until(`a lock and an update on ${worker.name}`, PATIENCE_MS, async () => {
      result = await worker.call<Proof | string>('work', mark, ATTEMPT_MS)
      if (typeof result !== 'string') return true
      const { problems } = await worker.call<View>('view')
      const problem = ['no-lock-quorum', 'updates-waiting']
        .map((wanted) => problems.find(({ code }) => code === wanted))
        .find(Boolean)
      const code = problem?.code ?? ''
      if (code !== reported.code) reported = { code, since: performance.now() }
      if (
        problem !== undefined &&
        remedies !== undefined &&
        performance.now() - reported.since > OPERATOR_AFTER_MS
      ) {
        remedies.push(await followRemedy(worker, problem))
        reported.code = ''
      }
      return `${result}; problems: ${JSON.stringify(problems)}`
    })
    return result as Proof | string as Proof
  }

  async #untilAllVote(): Promise<void> {
    const { workers } = this.#deployment
    const isWhole = ({ isSynced, members, voters }: View): boolean =>
      isSynced &&
      members === workers.length &&
      voters.length === workers.length &&
      voters.every((status) => status === 'alive')
    const probe = async (): Promise<true | string> => {
      const views = await ask<View>(workers, 'view')
      const problems = views.flatMap((view) => view.problems)
      const split = problems.find(({ code }) => code === 'lock-groups-merged' || code === 'exit-refuted')
      check(split === undefined, `${split?.message}`)
      return views.every(isWhole) || JSON.stringify(views)
    }
    await until('one cluster in which all processes vote', PATIENCE_MS, probe, 500)
  }
}

/** Returns the name of the command. */
async function followRemedy(worker: Worker, problem: View['problems'][number]): Promise<string> {
  if (problem.code === 'updates-waiting') {
    await worker.call('forceLeave', problem.member)
    return 'force-leave'
  }
  const status = await worker.call<string>('recover')
  check(status === 'recovered', `the recovery is ${status}, although ${problem.message}`)
  return 'recover'
}
