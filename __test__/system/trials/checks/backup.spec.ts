import test from 'ava'
import type { Call, Injected } from '../history.ts'
import { checkRestores } from './backup.ts'
import { checkErrors } from './errors.ts'
import { call, fault, found } from './fixture.ts'

const saved = { values: { 'k/1': 'v0' }, n: 7 }
const backup = fault('backup', [0, 1, 2], 0, 30)
const after = (read: Partial<Call>, ...faults: Injected[]) =>
  found(checkRestores, {
    calls: [
      call('backup', 'a', 0, saved),
      call('restore', 'c', 10, { sees: ['a', 'c'] }),
      call('archive', 'b', 20, { ...saved, ...read }),
    ],
    faults: [backup, ...faults],
  })

test('after a restore, every reachable member has the values and counters of the backup', (t) => {
  t.is(after({}), '')
  t.regex(after({ values: {} }), /after the restore v10, b has wrong values for k\/1/)
  t.regex(after({ n: 1_007 }), /b counts 1007 instead of 7/)
  t.is(after({ values: {} }, fault('partition', [1], 5, 25)), '')
})

test('a restore may fail only beside another fault', (t) => {
  const calls = [call('restore', 'c', 10, { result: 'COMMAND_FAILED' })]
  t.regex(found(checkErrors, { calls, faults: [backup] }), /the restore v10 failed/)
  t.is(found(checkErrors, { calls, faults: [backup, fault('partition', [1], 5, 25)] }), '')
})
