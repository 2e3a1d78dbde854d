// A member that blocks its event loop during an update, until a file exists. Arguments: the seed, the step, and the file.
import { existsSync } from 'node:fs'
import { Cluster, type HearsayError } from '../../ts/index.js'

const [seed = '', step = '', file = ''] = process.argv.slice(2)
process.on('disconnect', () => process.exit())
const cluster = await Cluster.start({ name: 'child', seeds: [seed] })
await cluster.state.update('orders', () => 1, { timeoutMs: 90_000 })

function block(): void {
  process.send?.('blocking')
  while (!existsSync(file)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20)
}

let runs = 0
const change = (n = 0): number => {
  runs++
  if (step === 'in its function') block()
  else if (step === 'after its write') queueMicrotask(block)
  return n + 1
}
const call = cluster.state.update('orders', change, { timeoutMs: 90_000 })
if (step === 'after its call') block()
const outcome = await call.catch(({ code, mayHaveRun }: HearsayError) => ({ code, mayHaveRun }))
process.send?.({ outcome, runs })
