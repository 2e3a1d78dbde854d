import { plain } from '../common/plain.js'
import { Failed, UsageError } from './args.js'
import { pathTo } from './client.js'
import type { Command } from './command.js'

/** The answer of `/v1/join`. */
interface Joined {
  members: number
  failed: { seed: string; message: string }[]
}

const join: Command = {
  name: 'join',
  usage: 'HOST:PORT...',
  summary: 'makes the member join a cluster by these members of it; exit code 1 if none of them answers',
  arguments: [1, 1_024],
  async run({ client, words: seeds, json, print, printJson }) {
    const wrong = seeds.find((seed) => !/^.+:\d{1,5}$/.test(seed))
    if (wrong !== undefined) throw new UsageError(`a member to join by is HOST:PORT, got '${wrong}'`)
    const joined = await client.request<Joined>('v1/join', { method: 'POST', body: { seeds } })
    const { members, failed } = joined
    if (json) printJson(joined)
    const silent = failed.map(({ seed }) => plain(seed)).join(', ')
    if (members === 1 || failed.length === seeds.length)
      throw new Failed(`${silent || 'nobody there'} did not answer; the member goes on asking`)
    if (json) return
    if (silent !== '') print(`${silent} did not answer; the member goes on asking\n`)
    print(`${members} members\n`)
  },
}

const leave: Command = {
  name: 'leave',
  summary: 'makes the member leave the cluster and end',
  async run({ client, output }) {
    const answer = await client.request<{ name: string }>('v1/leave', { method: 'POST' })
    output(answer, `${plain(answer.name)} leaves\n`)
  },
}

const forceLeave: Command = {
  name: 'force-leave',
  usage: 'NAME',
  summary: 'tells all members that a dead one will not come back',
  details:
    'It no longer counts as dead, and nobody tries to reach it. If it lives after all, it comes back by itself.',
  arguments: [1, 1],
  async run({ client, words: [name = ''], output }) {
    const answer = await client.request(pathTo('v1/force-leave/', name), { method: 'POST' })
    output(answer, `${plain(name)} counts as left\n`)
  },
}

export const controlCommands: readonly Command[] = [join, leave, forceLeave]
