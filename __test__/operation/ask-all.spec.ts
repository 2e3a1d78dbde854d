import test from 'ava'
import { HearsayError } from '../../ts/common/errors.js'
import { queryAll } from '../../ts/operation/operator/ask.js'

test('the problem of a member is told without its name', async (t) => {
  const error = (message: string) => new HearsayError('ERR_HEARSAY_NO_ANSWER', message)
  const cluster = {
    members: () => [{ name: 'a' }, { name: 'b' }, { name: 'c' }],
    async *query() {
      yield { from: 'a', error: error('a left or died before it answered') }
      yield { from: 'b', error: error('no answer of b within 5 ms') }
    },
  }
  const told: unknown[] = []
  for await (const answer of queryAll(cluster as never, { ask: 'locks' }, 5)) told.push(answer)
  t.deepEqual(told, [
    { from: 'a', problem: 'left or died before it answered' },
    { from: 'b', problem: 'no answer of b within 5 ms' },
    { from: 'c', problem: 'does not answer operators: its version is older' },
  ])
})
