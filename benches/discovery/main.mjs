// Measures service discovery: how long a caller keeps choosing a failed server, beside Consul, and what `discover` costs.
//
//   npm run bench -- discovery [--only failover,cost] [--runs 15] [--members 10,100,1000] [--built]
//
// `failover` needs `consul` in PATH, and signals, which Windows lacks.
import { loadavg } from 'node:os'
import { integer, integers, setUp, someOf } from '../runner.mjs'
import { missing, serverVersion } from '../servers.mjs'

const PARTS = ['failover', 'cost']
const { options } = await setUp({ only: someOf(PARTS), runs: integer, members: integers })
const { only = PARTS, runs = 15, members = [10, 100, 1_000] } = options

if (only.includes('failover')) {
  const problem = missing('consul')
  if (problem !== undefined) throw new Error(problem)
  const { printFailover } = await import('./failover.mjs')
  await printFailover(runs)
  console.log(`\nConsul ${serverVersion('consul')}\n`)
}
if (only.includes('cost')) {
  const { printCost } = await import('./cost.mjs')
  await printCost(members)
}
console.log(`\nLoad average: ${loadavg()[0].toFixed(1)}`)
