import { mock } from 'node:test'
import test from 'ava'

const DAY_MS = 86_400_000

test.serial('a time longer than a timer of Node.js holds comes when it should', async (t) => {
  mock.timers.enable({ apis: ['setTimeout'] })
  try {
    // It keeps the timers that it finds when it is loaded.
    const { after } = await import('../../ts/common/timers.js')
    let came = 0
    after(60 * DAY_MS, () => came++)
    const cancelled = after(60 * DAY_MS, () => t.fail('it was cancelled'))
    const days = (count: number): void => {
      for (let day = 0; day < count; day++) mock.timers.tick(DAY_MS)
    }
    days(59)
    t.is(came, 0)
    cancelled.cancel()
    // The mocked clock moves by days, and so may each part of the time.
    days(4)
    t.is(came, 1)
    days(60)
    t.is(came, 1)
  } finally {
    mock.timers.reset()
  }
})
