import { plain } from '../common/plain.ts'
import type { Voter } from '../coordination/voters.ts'
import type { ClusterLocks } from '../operation/operator/query.ts'
import type { Command } from './command.ts'
import { type Cell, listNames, silentMembers, table } from './text.ts'

/** The answer to `GET /v1/locks`. */
type LocksAnswer = ClusterLocks & { voters: Voter[] }

function formatVoters({ voters, blocked }: LocksAnswer, colour: boolean): string {
  const mark = (name: string | null): string => (name !== null && blocked.includes(name) ? ' (blocked)' : '')
  const rows = voters.map(({ id, name, address, zone, host, coordinator, status }) =>
    [
      name ?? id,
      coordinator ? 'coordinator' : 'voter',
      status + mark(name),
      address ?? '',
      host ?? '',
      zone ?? '',
    ].map((text) => plain(text)),
  )
  return table(['VOTER', 'ROLE', 'STATUS', 'ADDRESS', 'HOST', 'ZONE'], rows, colour)
}

function formatLocks({ locks, waiting, more, moreWaiting, blocked }: LocksAnswer, colour: boolean): string {
  const member = (name: string): Cell =>
    blocked.includes(name) ? [`${plain(name)} (blocked)`, 'bad'] : plain(name)
  const rows = locks.map(({ key, namespace, leads, holder, token, heldMs }) => [
    plain(key),
    leads ? 'leader' : 'lock',
    member(holder),
    `${Math.round(heldMs / 1_000)} s`,
    String(token),
    plain(namespace ?? ''),
  ])
  const sections = [table(['KEY', 'KIND', 'HOLDER', 'FOR', 'TOKEN', 'NAMESPACE'], rows, colour)]
  if (more > 0) sections.push(`and ${more} more\n`)
  // Candidates wait for as long as their task has a leader, which is normal.
  const led = new Set(
    locks.filter(({ leads }) => leads).map(({ namespace = '', key }) => `${namespace}\0${key}`),
  )
  const waiters = waiting
    .filter(({ leads, namespace = '', key }) => !leads || !led.has(`${namespace}\0${key}`))
    .map(({ key, namespace, leads, waiter, waitedMs }) => [
      plain(key),
      leads ? 'leader' : 'lock',
      member(waiter),
      `${Math.round(waitedMs / 1_000)} s`,
      plain(namespace ?? ''),
    ])
  if (waiters.length > 0)
    sections.push('\n', table(['KEY', 'KIND', 'WAITER', 'FOR', 'NAMESPACE'], waiters, colour))
  if (moreWaiting) sections.push(`and ${moreWaiting} more\n`)
  const stuck = blocked.filter((name) => locks.some(({ holder }) => holder === name))
  if (stuck.length > 0) {
    sections.push(
      `\nA blocked holder keeps its locks for locks.blockedMaxMs, 30 s by default. To release them sooner, restart ${listNames(stuck)}.\n`,
    )
  }
  return sections.join('')
}

export const locks: Command = {
  name: 'locks',
  summary: 'lists lock holders, waiters, leaders and voters',
  details:
    'Queries each member for its locks. A holder or waiter is marked as blocked if its event loop does not answer. Members whose locks are unknown are listed below the locks. The voters follow, with the coordinator first. A blocked voter or coordinator still does its work. HOST is an ID that members on one machine share. The keys of leadEach are listed by hearsay jobs instead.',
  async run({ client, colour, output }) {
    const found = await client.request<LocksAnswer>('v1/locks')
    const voters = found.voters.length === 0 ? '' : `\n${formatVoters(found, colour)}`
    output(found, formatLocks(found, colour) + silentMembers(found.silent, colour) + voters)
  },
}
