// Processes of one cluster for trials: they are killed, stopped, cut off and replaced.
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { isMain } from '../../../scripts/build/tools.mjs'
import { answer } from '../../support/calls.mjs'
import { MemberProcess } from '../../support/member-process.mjs'

/** Environment variable that a member's process has. */
const MEMBER = 'TRIAL_MEMBER'

/** A generator of random whole numbers below a limit, which repeats them for the same seed. */
export function random(seed) {
  let state = seed >>> 0
  return (below) => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0
    return Math.floor((state / 2 ** 32) * below)
  }
}

/**
 * Runs the script at `url`: as a member if a crew has started it, else as the trial if it is the program itself. `member` starts it, and returns
 * its cluster and the calls that the trial has. `rounds` is the default of the option `--rounds`.
 */
export async function run(url, { member, trial, rounds }) {
  if (process.env[MEMBER] !== undefined) {
    const { faults } = await import('../../../dist/testing.js')
    const calls = {
      async start(options) {
        const { cluster, ...own } = await member(options)
        Object.assign(calls, own, {
          /** Cuts this member off for a while from these addresses, or from all members that it has heard of. */
          async cut(ms, addresses) {
            const known = cluster.members({ liveness: 'all' }).map(({ address }) => address)
            faults(cluster).cut(addresses ?? known.filter((address) => address !== cluster.self.address))
            await sleep(ms)
            faults(cluster).heal()
          },
        })
        return Number(cluster.self.address.split(':').at(-1))
      },
    }
    return answer(calls)
  }
  if (!isMain(url)) return
  const text = (value) => ({ type: 'string', default: String(value) })
  const { values } = parseArgs({ options: { rounds: text(rounds), members: text(5), seed: text(1) } })
  const numbers = Object.fromEntries(Object.entries(values).map(([name, value]) => [name, Number(value)]))
  const found = await trial({ ...numbers, print: console.log })
  console.log(JSON.stringify(found, null, 2))
  process.exitCode = found.violations.length === 0 ? 0 : 1
}

/** Where the others reach a member of a crew. */
export const addressOf = ({ port }) => `127.0.0.1:${port}`

/** The processes of one cluster, each with a port of its own that a restarted one keeps. */
export class Crew {
  #file
  #draw
  #longestMs
  #heard
  #size
  #env
  #ports = new Set()
  #last = 0
  members = new Set()

  /**
   * `file` is the script of a member, which calls {@link run}. `longestMs` is how long one stands still or is cut off at most. `heard` gets what
   * a member sends besides answers, and that member. `members` is how many there will be, which each learns. `env` is added to their environment.
   */
  constructor({ file, draw, longestMs, heard = () => {}, members, env = {} }) {
    this.#env = { ...env, [MEMBER]: '1' }
    this.#size = members
    this.#file = file
    this.#draw = draw
    this.#longestMs = longestMs
    this.#heard = heard
  }

  /**
   * Starts a member and resolves when it is in the cluster or has ended. After a crash it has the name and port of the run before. Its seeds are
   * all others, unless `seeds` names some.
   */
  async start({ name = `m${this.#last++}`, port = 0, seeds } = {}) {
    seeds ??= [...this.#ports].filter((other) => other !== port).map((other) => addressOf({ port: other }))
    const member = new MemberProcess(name, [process.execPath, this.#file], this.#env)
    member.port = port
    member.child.on('message', (message) => message.id ?? this.#heard(message, member))
    this.members.add(member)
    member.exited.then(() => this.members.delete(member))
    try {
      member.port = await member.call('start', { name, port, seeds, members: this.#size })
      this.#ports.add(member.port)
    } catch (error) {
      const hasEnded = member.child.exitCode !== null || member.child.signalCode !== null
      await member.kill()
      if (hasEnded) return member
      if (port === 0 || !error.message.includes('ERR_HEARSAY_BIND')) throw error
      // Another program of this machine has taken the port since the crash.
      this.#ports.delete(port)
      return this.start({ name })
    }
    return member
  }

  /** Some of the members, chosen by chance, and the others. */
  split(count) {
    const others = [...this.members]
    const some = Array.from({ length: count }, () => others.splice(this.#draw(others.length), 1)[0])
    return [some, others]
  }

  /** A member leaves for good. */
  async dismiss(member) {
    await member.end()
    this.#ports.delete(member.port)
  }

  /** A member leaves, and another one starts. */
  async replace(member) {
    await this.dismiss(member)
    await this.start()
  }

  async killAll() {
    await Promise.all([...this.members].map((member) => member.kill()))
  }

  /** Mostly short, sometimes so long that the others hold the member dead. */
  #pause() {
    return this.#draw(this.#draw(4) === 0 ? this.#longestMs : this.#longestMs / 10)
  }

  /** Faults by name. After each one there are as many members as before. */
  faults = {
    kill: async (member) => {
      await member.kill()
      await sleep(this.#draw(500))
      await this.start(member)
    },
    'kill two': async (member, other) => {
      await Promise.all([member.kill(), other.kill()])
      await Promise.all([this.start(member), this.start(other)])
    },
    stop: async (member) => {
      member.child.kill('SIGSTOP')
      await sleep(this.#pause())
      member.child.kill('SIGCONT')
    },
    cut: (member) => member.call('cut', this.#pause()),
    replace: (member) => this.replace(member),
  }

  /** Begins the fault of a round and returns its name, and a promise of its end. Each comes once in as many rounds as there are faults. */
  begin(round) {
    const names = this.#names
    if (round % names.length === 1) names.sort(() => this.#draw(3) - 1)
    const name = names[round % names.length]
    const all = [...this.members]
    const first = this.#draw(all.length)
    return { name, ended: this.faults[name](all[first], all[(first + 1) % all.length]) }
  }

  // Windows cannot stop a process and let it go on.
  #names = Object.keys(this.faults).filter((name) => name !== 'stop' || process.platform !== 'win32')
}
