import { plain } from '../common/plain.ts'
import { CommandFailed, UsageError } from './args.ts'
import type { Command } from './command.ts'
import { forceLeave } from './force-leave.ts'
import { recover } from './recover.ts'

/** The answer of `/v1/join`. */
interface JoinResponse {
  members: number
  failed: { seed: string; message: string }[]
}

const join: Command = {
  name: 'join',
  usage: 'HOST:PORT...',
  summary: 'makes the member join a cluster through these seeds; exit code 1 if none answers',
  arguments: [1, 1_024],
  async run({ client, words, json, print, printJson }) {
    const seeds = words.map((seed) => seed.trim())
    const wrong = seeds.find((seed) => !/^.+:\d{1,5}$/.test(seed))
    if (wrong !== undefined) throw new UsageError(`a seed must be HOST:PORT, got '${wrong}'`)
    const joined = await client.request<JoinResponse>('v1/join', { method: 'POST', body: { seeds } })
    const { members, failed } = joined
    if (json) printJson(joined)
    const silent = failed.map(({ seed }) => plain(seed)).join(', ')
    if (members === 1 || failed.length === seeds.length)
      throw new CommandFailed(`${silent || 'the seeds'} did not answer; the member keeps retrying`)
    if (json) return
    if (silent !== '') print(`${silent} did not answer; the member keeps retrying\n`)
    print(`${members} members\n`)
  },
}

const leave: Command = {
  name: 'leave',
  summary: 'makes the member leave the cluster and stop',
  async run({ client, output }) {
    const answer = await client.request<{ name: string }>('v1/leave', { method: 'POST' })
    output(answer, `${plain(answer.name)} leaves\n`)
  },
}

/** How long `hearsay bootstrap-locks` lets the member try to form the first group of lock voters. */
const BOOTSTRAP_TIMEOUT_MS = 10_000

const bootstrapLocks: Command = {
  name: 'bootstrap-locks',
  summary: "starts the locks of a cluster that has locks.bootstrap: 'manual'",
  details:
    'Run it once, on one member, while all running members can reach each other. It changes nothing if that member already knows voters, and fails while their storage directories are missing. On a new member, or one without the option, it can create a second group during a partition.',
  async run({ client, output }) {
    const answer = await client.request<{ bootstrapped: boolean }>('v1/bootstrap-locks', {
      method: 'POST',
      query: [['timeoutMs', String(BOOTSTRAP_TIMEOUT_MS)]],
    })
    output(answer, answer.bootstrapped ? 'locks are bootstrapped\n' : 'locks were already bootstrapped\n')
  },
}

export const controlCommands: readonly Command[] = [join, leave, forceLeave, recover, bootstrapLocks]
