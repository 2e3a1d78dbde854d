import test from 'ava'
import { type FailureKind, Failures } from '../../ts/health/failures.ts'

const failureCount = (failures: Failures, wanted: FailureKind): number =>
  failures.all().reduce((sum, { kind, count }) => (kind === wanted ? sum + count : sum), 0)

test('failures are counted by kind and name, with the last error', (t) => {
  const [failures, other] = [new Failures(), new Failures()]
  failures.record('leader', 'report', new Error('first'))
  failures.record('leader', 'report', new Error('second'))
  failures.record('responder', 'report', 'no error object')
  const shown = failures.all().map(({ kind, name, count, lastError }) => ({
    kind,
    name,
    count,
    lastError,
  }))
  t.deepEqual(shown, [
    { kind: 'leader', name: 'report', count: 2, lastError: 'second' },
    { kind: 'responder', name: 'report', count: 1, lastError: 'no error object' },
  ])
  t.true(failures.all().every(({ lastAt }) => Math.abs(Date.now() - lastAt) < 60_000))
  t.deepEqual(other.all(), [])
  t.is(failureCount(other, 'leader'), 0)
})

test('the number of names is bounded, and the total count stays exact', (t) => {
  const failures = new Failures()
  for (let turn = 0; turn < 2; turn++) {
    for (let i = 0; i < 1_000; i++) failures.record('leader', `task ${i}`, new Error(`error ${i}`))
  }
  t.is(failureCount(failures, 'leader'), 2_000)
  t.is(failureCount(failures, 'responder'), 0)
  const names = failures.all().map(({ name }) => name)
  t.is(names.length, 257)
  t.true(names.includes('') && names.includes('task 999') && !names.includes('task 0'))
})

test('an error without a message is counted', (t) => {
  const failures = new Failures()
  const error = Object.create(null)
  failures.record('responder', 'topic', error)
  t.is(failureCount(failures, 'responder'), 1)
})
