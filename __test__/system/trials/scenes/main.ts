// `npm run test:system -- scenes [--rounds 8] [--seed 1]`: provokes races that need a quiet cluster or exact
// timing. Exits with 1 after a violation.
import { parseArgs } from 'node:util'
import { seeded } from '../../../support/seeded.ts'

type Figures = Record<string, number>
type Scene = (draw: (below: number) => number, figures: Figures) => Promise<string[]>

const locks = (await import('./locks.mjs' as string)) as Record<'startTogether' | 'meet' | 'idle', Scene>
const messages = (await import('./messages.mjs' as string)) as Record<'leave' | 'wait', Scene> & {
  deliverLate(figures: Figures): Promise<string[]>
}
const { values } = parseArgs({
  options: { rounds: { type: 'string', default: '8' }, seed: { type: 'string', default: '1' } },
})
const random = seeded(Number(values.seed))
const draw = (below: number) => Math.floor(random() * below)
const names = [
  'starts',
  'meetings',
  'mergedMs',
  'idle',
  'leaves',
  'askedAtLeaves',
  'queues',
  'overtakenBy',
  'lateCopies',
]
const figures = Object.fromEntries(names.map((name) => [name, 0]))

// This scene mostly waits, so the rounds run beside it.
const late = messages.deliverLate(figures).catch((error: Error) => [`late copies: ${error.message}`])
const violations: string[] = []
for (let round = 1; round <= Number(values.rounds); round++) {
  for (const scene of [locks.startTogether, locks.meet, locks.idle, messages.leave, messages.wait])
    for (const text of await scene(draw, figures)) violations.push(`round ${round}: ${text}`)
}
violations.push(...(await late))
console.log(JSON.stringify({ ...figures, violations }, null, 2))
process.exitCode = violations.length === 0 ? 0 : 1
