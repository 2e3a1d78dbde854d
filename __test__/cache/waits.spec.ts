import test from 'ava'
import { child } from '../support/child.js'

test('who waits for a cache keeps the process running, though its timers do not', async (t) => {
  const { code, stdout } = await child(`
    const { Clock } = await import('./ts/cache/clock.ts')
    const clock = new Clock()
    clock.every(60_000, () => {})
    console.log('waited', await clock.within(new Promise(() => {}), 100))`)
  t.deepEqual([code, stdout.trim()], [0, 'waited undefined'])
})
