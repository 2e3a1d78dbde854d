// Tests members behind a firewall that lets only TCP or only UDP through: the health of both must name the closed port.
import { until } from '../../support/until.mjs'
import { PORT } from './lab.mjs'

/** The port must be named within this time. An idle machine needs seconds, a busy one longer. */
const NAMED_MS = 60_000

/** Lets only one protocol pass. `codes`: for each machine the code of the problem that its member must report. */
async function closed(lab, protocol, codes) {
  lab.connect({ a: { lan: ['10.9.0.1/24'] }, b: { lan: ['10.9.0.2/24'] } })
  for (const name of ['a', 'b']) lab.filter(name, `meta l4proto ${protocol} drop`)
  const a = await lab.start('a')
  // So much state that a newcomer gets it by a stream.
  const entries = Array.from({ length: 5_000 }, (_, i) => [`old/${i}`, 'x'.repeat(80)])
  await a.call('set', entries)
  const b = await lab.start('b', [`10.9.0.1:${PORT}`])
  const found = {}
  const isNamed = async () => {
    for (const member of [a, b]) {
      const { problems } = await member.call('health')
      const problem = problems.find((p) => p.code === codes[member.name])
      if (problem !== undefined) found[member.name] ??= problem.message
    }
    return Object.keys(found).length === 2 || JSON.stringify(found)
  }
  return { namedMs: await until('both name the closed port', NAMED_MS, isNamed, 100), ...found }
}

export const ports = {
  'TCP is closed': (lab) => closed(lab, 'tcp', { a: 'tcp-closed', b: 'tcp-unreachable' }),
  'UDP is closed': (lab) => closed(lab, 'udp', { a: 'udp-closed', b: 'udp-closed' }),
}
