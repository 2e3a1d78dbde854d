// A member that is paused during a leave, while its writes are still unacknowledged.
import { setTimeout as sleep } from 'node:timers/promises'
import { Cluster } from '../../ts/index.ts'
import { answer } from '../support/calls.mjs'

answer({
  loaded() {},
  /** Returns the warnings that the member has logged, once the parent has resumed this process. */
  async leaveAndPause(seed: string, timeoutMs: number) {
    const warnings: object[] = []
    const logger = { warn: (fields: object, message: string) => void warnings.push({ ...fields, message }) }
    // At this bandwidth, the two values need three minutes.
    const bandwidth = { bytesPerSecondMax: 10_000 }
    const cluster = await Cluster.start({ seeds: [seed], bandwidth, logger })
    await cluster.ready({ members: 2, timeoutMs: 60_000 })
    for (const key of ['one', 'two']) cluster.state.set(key, 'x'.repeat(900_000))
    const left = cluster.leave({ timeoutMs })
    await sleep(timeoutMs / 4)
    process.kill(process.pid, 'SIGSTOP')
    await left
    return warnings
  },
})
