import test from 'ava'
import type { HealthHost } from '../../ts/health/health.js'

test('after a pause of the process, health is checked only when its other thread could run', async (t) => {
  // The library keeps the timers and the clock that it finds when it is loaded.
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
  const { Failures } = await import('../../ts/health/failures.js')
  const { HealthWatch } = await import('../../ts/health/health.js')
  let checks = 0
  // A member that does not run is not looked at further.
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
