// The application's use of broadcasts, direct messages, requests and queries.
import { setTimeout as sleep } from 'node:timers/promises'
import type { Answer, Call } from '../history.ts'
import { draw, type Workload } from './workload.ts'

const timeoutMs = 4_000
/** All members subscribe to the first topic, and each to one of the others. */
const TOPICS = ['all', 'even', 'odd']

/** Subscribes, responds and starts the loops. */
export function startMessages(work: Workload): void {
  const { cluster, journal } = work
  for (const key of ['all', draw(2) === 0 ? 'even' : 'odd']) {
    cluster.subscribe(key, (payload) => {
      const [from, n] = payload as [string, number]
      journal.note({ op: 'heard', key, from, n })
    })
    journal.note({ op: 'subscribed', key })
  }
  const ran = (id: unknown) => void journal.note({ op: 'ran', value: id as string })
  cluster.subscribe('mail', ran)
  cluster.respond('charge', ran)
  cluster.respond('work', async (id) => {
    ran(id)
    await sleep(draw(20))
    return { asked: id, run: journal.run }
  })
  cluster.on('lagged', ({ source, dropped }) => {
    if (source === 'broadcasts') journal.note({ op: 'lagged', n: dropped })
  })

  let count = 0
  work.every(200, () => {
    const [key, n] = [TOPICS[draw(TOPICS.length)] as string, count++]
    return journal.record({ op: 'broadcast', key, n }, () => {
      const sent = cluster.broadcast(key, [journal.run, n])
      if (key !== 'all' || draw(5) > 0) return
      const reached = async (call: Call) => {
        const { members, of } = await sent.reached({ timeoutMs })
        Object.assign(call, { n: members, of })
      }
      work.track(journal.record({ op: 'reached', value: `${journal.run} ${n}` }, reached))
    })
  })

  const request = async (call: Call, to: string | { tags: Record<string, string> }, topic: string) => {
    const answer = await cluster.request(to, topic, call.id, { timeoutMs })
    call.answers = answer === null ? [] : [answer as Answer]
  }
  const query = async (call: Call) => {
    const answers: Answer[] = []
    for await (const { from, value, error } of cluster.query('work', call.id, { timeoutMs }))
      answers.push({ from, ...(value as Answer | undefined), code: error?.code })
    call.answers = answers
  }
  work.every(200, () => {
    const members = cluster.members()
    const { name, id: to } = members[draw(members.length)] ?? cluster.self
    const kind = draw(10)
    if (kind < 1) return journal.record({ op: 'query' }, query)
    if (kind < 2) return journal.record({ op: 'charge', to }, (call) => request(call, name, 'charge'))
    if (kind < 4) return journal.record({ op: 'any' }, (call) => request(call, { tags: {} }, 'work'))
    if (kind < 7) return journal.record({ op: 'request', to }, (call) => request(call, name, 'work'))
    return journal.record({ op: 'send', to }, ({ id }) => cluster.send(name, 'mail', id, { timeoutMs }))
  })
  // A busy member makes so few random calls that they may include no request within the recovery time.
  work.every(2_000, () => {
    const others = cluster.members().filter(({ id }) => id !== cluster.self.id)
    const other = others[draw(others.length)]
    return (
      other && journal.record({ op: 'request', to: other.id }, (call) => request(call, other.name, 'work'))
    )
  })
}
