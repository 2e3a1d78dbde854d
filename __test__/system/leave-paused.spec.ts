import { once } from 'node:events'
import { Cluster } from '../../ts/index.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { unix } from '../support/signals.ts'

const TIMEOUT_MS = 400
/** Longer than the leave timeout plus the 5 s for which JavaScript waits for the addon to stop. */
const PAUSE_MS = 6_500

unix('a process that is paused past its leave timeout logs its unacknowledged writes', async (t) => {
  await using seed = await Cluster.start({ logger: {} })
  const leaver = await MemberProcess.forTest(t, new URL('./leave-paused.process.ts', import.meta.url))
  const warnings = leaver.call<{ message: string }[]>('leaveAndPause', seed.self.address, TIMEOUT_MS)
  await Promise.race([once(seed, 'memberLeft'), once(seed, 'memberDied')])
  // Repeated, because on a busy machine the first signal can arrive before the pause.
  const resume = setInterval(() => leaver.child.kill('SIGCONT'), PAUSE_MS)
  t.teardown(() => clearInterval(resume))
  const message = 'left before a remaining member acknowledged all writes'
  t.like(
    (await warnings).find((warning) => warning.message === message),
    { writes: 2 },
  )
})
