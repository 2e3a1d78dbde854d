import test from 'ava'
import type { HealthHost } from '../../ts/health/watch.ts'

test('after a process pause, the health check is delayed so that the native thread can catch up', async (t) => {
  // Mock before importing, because the library captures the timers and the clock when it loads.
  const { setInterval, setTimeout } = globalThis
  const timer = { unref: () => timer, ref: () => timer }
  let now = 0
  let [check, soon] = [() => {}, () => {}]
  Object.assign(globalThis, {
    setInterval: (act: () => void, ms: number) => {
      if (ms !== 10_000) return setInterval(act, ms)
      check = act
      return timer
    },
    setTimeout: (act: () => void, ms: number) => {
      if (ms !== 1_000) return setTimeout(act, ms)
      soon = act
      return timer
    },
  })
  performance.now = () => now
  const { Failures } = await import('../../ts/health/failures.ts')
  const { HealthWatch } = await import('../../ts/health/watch.ts')
  let checks = 0
  // Without an addon, each check returns right after it is counted.
  const host: Partial<HealthHost> = {
    native: () => {
      checks++
      return undefined
    },
  }
  new HealthWatch({}, new Failures(), host as HealthHost)
  now += 10_000
  check()
  t.is(checks, 1)
  now += 25_000
  check()
  t.is(checks, 1, 'at once after the pause')
  soon()
  t.is(checks, 2)
  now += 10_000
  check()
  t.is(checks, 3)
})
