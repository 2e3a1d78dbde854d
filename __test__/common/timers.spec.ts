import { mock } from 'node:test'
import test from 'ava'

const DAY_MS = 86_400_000

test.serial('after() supports delays beyond the limit of setTimeout', async (t) => {
  mock.timers.enable({ apis: ['setTimeout'] })
  try {
    // Import after mocking, because the module captures the timers when it loads.
    const { after } = await import('../../ts/common/timers.ts')
    let came = 0
    after(60 * DAY_MS, () => came++)
    const cancelled = after(60 * DAY_MS, () => t.fail('it was cancelled'))
    const days = (count: number): void => {
      for (let day = 0; day < count; day++) mock.timers.tick(DAY_MS)
    }
    days(59)
    t.is(came, 0)
    cancelled.cancel()
    // The mock clock advances by whole days, so each chained timer may fire up to a day late.
    days(4)
    t.is(came, 1)
    days(60)
    t.is(came, 1)
  } finally {
    mock.timers.reset()
  }
})
